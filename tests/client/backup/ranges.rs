//! Tests that a resumed download of a backup either continues the same database state or is
//! refused, also through a follower.

use super::deltas::leader_and_follower;

#[test]
fn a_download_resumes_only_if_the_etag_matches() {
    let nodes = leader_and_follower();
    for (node, target) in nodes.iter().zip(["/db/backup?fmt=delete", "/db/backup"]) {
        let whole = node.get(target);
        let (tag, length) = (whole.header("ETag"), whole.body.len());
        let request = |range: &str, condition: (&str, &str)| {
            node.request("GET", target, &[("Range", &format!("bytes={range}")), condition], b"")
        };
        for first in [0, 1, 19, 4096, 300_001, length - 1] {
            let rest = request(&format!("{first}-"), ("If-Range", tag));
            let range = format!("bytes {first}-{}/{length}", length - 1);
            assert_eq!((rest.status(), rest.header("Content-Range")), (206, range.as_str()));
            assert!(rest.body == whole.body[first..], "from {first}");
        }
        assert_eq!(request("4090-4100", ("If-Match", tag)).body, whole.body[4090..=4100]);
        for first in [length as u64, u64::MAX] {
            assert_eq!(request(&format!("{first}-"), ("If-Range", tag)).status(), 416);
        }
        assert_eq!(request("5-", ("Accept", "*/*")).status(), 428);
        assert!(request("0-", ("Accept", "*/*")).body == whole.body);
        for vague in ["*", &format!("W/{tag}"), "Sat, 21 Nov 2026 10:00:00 GMT"] {
            assert_eq!(request("5-", ("If-Range", vague)).status(), 412, "{vague}");
        }
        node.execute(&["UPDATE big SET b = randomblob(1000) WHERE id = 7"]);
        for first in [5, length] {
            let refusal = request(&format!("{first}-"), ("If-Range", tag));
            assert_eq!((refusal.status(), refusal.header("ETag")), (412, ""));
        }
        for form in ["fmt=sql", "vacuum", "compress"] {
            let target = format!("/db/backup?{form}");
            assert_eq!(node.request("GET", &target, &[("Range", "bytes=5-")], b"").status(), 400);
        }
    }
}

#[test]
fn if_match_accepts_lists_and_applies_to_every_download() {
    let nodes = leader_and_follower();
    let copy = nodes[0].get("/db/backup").body;
    assert_eq!(nodes[0].post_bytes("/db/load", &copy).status(), 200);
    for node in &nodes {
        for target in ["/db/backup", "/db/backup?fmt=sql", "/db/undo"] {
            let tag = node.get(target).header("ETag").to_owned();
            let request =
                |headers: &[(&str, &str)]| node.request("GET", target, headers, b"").status();
            for right in ["*", &tag, &format!("\"x\", {tag}")] {
                assert_eq!(request(&[("If-Match", right)]), 200, "{target}: {right}");
            }
            assert_eq!(request(&[("If-Match", "\"x\""), ("If-Match", &tag)]), 200, "{target}");
            for wrong in ["\"x\"", "", "\"\u{e9}\"", "\"x,*,y\"", &format!("W/{tag}")] {
                let headers = [("If-Match", wrong), ("If-None-Match", "*"), ("Range", "bytes=0-")];
                assert_eq!(request(&headers[..1]), 412, "{target}: {wrong}");
                assert_eq!(request(&headers), 412, "{target}: {wrong}");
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
fn a_strong_etag_identifies_the_same_bytes_on_every_node() {
    let [mut leader, follower] = leader_and_follower();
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
        let (from_leader, from_follower) = (leader.get(&target), follower.get(&target));
        assert!(from_leader.header("ETag").starts_with('"'), "{form}");
        assert_eq!(from_leader.header("ETag"), from_follower.header("ETag"), "{form}");
        assert!(from_leader.body == from_follower.body, "{form}");
    }
    for target in ["/db/backup?compress", "/db/checksums"] {
        assert!(leader.get(target).header("ETag").starts_with("W/\""), "{target}");
    }
}
