//! A resumed download continues the same state or is refused, also through a follower.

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
