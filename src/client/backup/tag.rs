//! Extracts the cluster id from a backup's ETag.
//!
//! quorlited's tag is `CLUSTER-TERM-INDEX`, followed by the format. The cluster id may contain
//! dashes, and the index may have a suffix after a dot.

/// Returns the cluster id, or `None` if the tag is not from quorlited.
pub(in crate::client) fn cluster_in(tag: &str) -> Option<&str> {
    // The tag of a compressed backup or of a delta is weak.
    let tag = tag.strip_prefix("W/").unwrap_or(tag);
    let bare = tag.strip_prefix('"')?.strip_suffix('"')?;
    let parts: Vec<&str> = bare.split('-').collect();
    let is_entry = |pair: &[&str]| {
        let index = pair[1].split('.').next().unwrap_or_default();
        is_number(pair[0]) && is_number(index)
    };
    let at = parts.windows(2).rposition(is_entry)?;
    let behind: usize = parts[at..].iter().map(|part| part.len() + 1).sum();
    let cluster = &bare[..bare.len().checked_sub(behind)?];
    (!cluster.is_empty()).then_some(cluster)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_is_found_in_tags_of_every_form() {
        for tag in [
            "\"c0-ffee-2-17\"",
            "\"c0-ffee-2-17.5f3a\"",
            "\"c0-ffee-2-17-binary\"",
            "\"c0-ffee-2-17.5f3a-delete-gzip\"",
            "\"c0-ffee-2-17-sql-12345678\"",
            "\"c0-ffee-2-17-sql-12345678.3.51.3\"",
            "W/\"c0-ffee-2-17-sql-12345678-gzip\"",
        ] {
            assert_eq!(cluster_in(tag), Some("c0-ffee"), "{tag}");
        }
        assert_eq!(cluster_in("\"7-8-2-17-binary\""), Some("7-8"));
    }

    #[test]
    fn tags_of_others_name_no_cluster() {
        for tag in ["", "\"", "\"\"", "\"5f3a\"", "\"2-17\"", "\"-2-17\"", "c-2-17", "\"c-2-x\""] {
            assert_eq!(cluster_in(tag), None, "{tag}");
        }
    }
}
