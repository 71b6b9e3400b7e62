//! Collects the pages of a listing.

use std::collections::BTreeSet;

use super::failure::Failure;
use super::keys::Keys;
use crate::places::Listed;

/// Ends a listing that a service never ends. Full pages hold ten million objects.
const PAGES_MAX: usize = 10_000;

/// One response to a request for a listing.
pub(in crate::places) struct Page {
    /// The key of each object, and its time in RFC 3339.
    pub(in crate::places) objects: Vec<(String, Option<String>)>,
    /// The token that asks for the next page.
    pub(in crate::places) next: Option<String>,
}

/// Lists the names that begin with `prefix`. `fetch` gets the token of each page but the first.
pub(in crate::places) fn list(
    keys: &Keys,
    prefix: &str,
    fetch: impl Fn(Option<&str>) -> Result<Page, Failure>,
) -> Result<Vec<Listed>, Failure> {
    let (start, asked) = keys.request("list", prefix);
    let (mut files, mut tokens, mut token) = (Vec::new(), BTreeSet::new(), None);
    while tokens.len() < PAGES_MAX {
        let page = fetch(token.as_deref())?;
        files.extend(page.objects.into_iter().filter_map(|(key, time)| {
            let name = format!("{prefix}{}", key.strip_prefix(&start)?);
            // Some tools store an empty object under the name of a folder.
            let is_file = !key.ends_with('/') && !name[prefix.len()..].contains('/');
            let time = time.and_then(|time| time.parse::<jiff::Timestamp>().ok());
            is_file.then(|| Listed { name, stored_at: time.map(jiff::Timestamp::as_millisecond) })
        }));
        let Some(next) = page.next.filter(|next| !next.is_empty()) else { return Ok(files) };
        if !tokens.insert(next.clone()) {
            break;
        }
        token = Some(next);
    }
    Err(Failure::of_ours(format!("{asked}: the service does not end the list; check the endpoint")))
}
