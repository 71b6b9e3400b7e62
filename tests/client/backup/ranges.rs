//! Tests that a resumed download of a backup either continues the same database state or is
//! refused, also through a follower.

use super::deltas::pair;

#[test]
fn a_download_resumes_only_in_the_state_that_it_names() {
    let nodes = pair();
    for (node, target) in nodes.iter().zip(["/db/backup?fmt=delete", "/db/backup"]) {
        let whole = node.get(target);
        let (tag, length) = (whole.header("ETag"), whole.body.len());
        let ask = |range: &str, condition: (&str, &str)| {
            node.request("GET", target, &[("Range", &format!("bytes={range}")), condition], b"")
        };
        for first in [0, 1, 19, 4096, 300_001, length - 1] {
            let rest = ask(&format!("{first}-"), ("If-Range", tag));
            let range = format!("bytes {first}-{}/{length}", length - 1);
            assert_eq!((rest.status(), rest.header("Content-Range")), (206, range.as_str()));
            assert!(rest.body == whole.body[first..], "from {first}");
        }
        assert_eq!(ask("4090-4100", ("If-Match", tag)).body, whole.body[4090..=4100]);
        for first in [length as u64, u64::MAX] {
            assert_eq!(ask(&format!("{first}-"), ("If-Range", tag)).status(), 416);
        }
        assert_eq!(ask("5-", ("Accept", "*/*")).status(), 428);
        assert!(ask("0-", ("Accept", "*/*")).body == whole.body);
        for vague in ["*", &format!("W/{tag}"), "Sat, 21 Nov 2026 10:00:00 GMT"] {
            assert_eq!(ask("5-", ("If-Range", vague)).status(), 412, "{vague}");
        }
        node.execute(&["UPDATE big SET b = randomblob(1000) WHERE id = 7"]);
        for first in [5, length] {
            let refusal = ask(&format!("{first}-"), ("If-Range", tag));
            assert_eq!((refusal.status(), refusal.header("ETag")), (412, ""));
        }
        for form in ["fmt=sql", "vacuum", "compress"] {
            let target = format!("/db/backup?{form}");
            assert_eq!(node.request("GET", &target, &[("Range", "bytes=5-")], b"").status(), 400);
        }
    }
}

#[test]
fn if_match_takes_lists_and_stops_any_request() {
    let nodes = pair();
    let copy = nodes[0].get("/db/backup").body;
    assert_eq!(nodes[0].post_bytes("/db/load", &copy).status(), 200);
    for node in &nodes {
        for target in ["/db/backup", "/db/backup?fmt=sql", "/db/undo"] {
            let tag = node.get(target).header("ETag").to_owned();
            let ask = |headers: &[(&str, &str)]| node.request("GET", target, headers, b"").status();
            for right in ["*", &tag, &format!("\"x\", {tag}")] {
                assert_eq!(ask(&[("If-Match", right)]), 200, "{target}: {right}");
            }
            assert_eq!(ask(&[("If-Match", "\"x\""), ("If-Match", &tag)]), 200, "{target}");
            for wrong in ["\"x\"", "", "\"\u{e9}\"", "\"x,*,y\"", &format!("W/{tag}")] {
                let headers = [("If-Match", wrong), ("If-None-Match", "*"), ("Range", "bytes=0-")];
                assert_eq!(ask(&headers[..1]), 412, "{target}: {wrong}");
                assert_eq!(ask(&headers), 412, "{target}: {wrong}");
            }
        }
        let list = format!("\"x\", {}", node.get("/db/backup").header("ETag"));
        for right in ["*", &list] {
            let headers = [("If-Match", right), ("Range", "bytes=5-9")];
            assert_eq!(node.request("GET", "/db/backup", &headers, b"").status(), 206, "{right}");
        }
    }
}

#[test]
fn a_strong_tag_names_the_same_bytes_on_every_node() {
    let [mut leader, follower] = pair();
    for _ in 0..6 {
        leader.execute(&["INSERT INTO big(b) VALUES(randomblob(20000))"]);
    }
    let index = leader.get("/db/digest").json()["index"].clone();
    assert_eq!(follower.get(&format!("/db/digest?index={index}")).status(), 200);
    // The restart applies all entries in one transaction.
    leader.kill9();
    leader.start();
    for form in ["fmt=binary", "fmt=delete", "vacuum", "fmt=sql"] {
        let target = format!("/db/backup?noleader&{form}");
        let (one, other) = (leader.get(&target), follower.get(&target));
        assert!(one.header("ETag").starts_with('"'), "{form}");
        assert_eq!(one.header("ETag"), other.header("ETag"), "{form}");
        assert!(one.body == other.body, "{form}");
    }
    for target in ["/db/backup?compress", "/db/checksums"] {
        assert!(leader.get(target).header("ETag").starts_with("W/\""), "{target}");
    }
}
