//! Tests the file format of the catalogue (the list of backups at a target), and its updates.

use super::*;

/// A catalogue in the format that the releases write.
const GOLDEN: &str = include_str!("golden.json");

#[test]
fn the_format_stays_byte_for_byte() {
    let catalogue = Catalogue::parse(GOLDEN.as_bytes()).unwrap();
    assert_eq!(String::from_utf8(catalogue.to_bytes()).unwrap(), GOLDEN);
    let newest = catalogue.newest().unwrap();
    assert_eq!((newest.taken_at, newest.is_verified), (1_797_586_920_120, true));
    let empty = "{\n  \"copies\": [],\n  \"sequence\": 0,\n  \"version\": 1\n}\n";
    assert_eq!(Catalogue::default().to_bytes(), empty.as_bytes());
}

#[test]
fn a_field_that_is_absent_or_of_another_type_has_its_default() {
    let read = |backup: &Value| {
        let text = json!({"version": 0, "sequence": "9", "place": 1, "copies": [backup]});
        Catalogue::parse(text.to_string().as_bytes()).unwrap()
    };
    let bare = BackupRecord { name: "a".to_owned(), sequence: 1, ..BackupRecord::default() };
    let golden: Value = serde_json::from_str(GOLDEN).unwrap();
    for key in golden["copies"][1].as_object().unwrap().keys().map(String::as_str).chain(["new"]) {
        for odd in [json!(null), json!(-1.5), json!([1]), json!({"t": "3"})] {
            let mut backup = json!({key: odd});
            (backup["name"], backup["sequence"]) = (json!("a"), json!(1));
            assert_eq!(read(&backup), Catalogue::from_records(0, vec![bare.clone()]), "{backup}");
        }
    }
    let backup = json!({
        "name": "a", "sequence": 1, "state": "lost", "taken_at": "soon", "timeline": "t",
        "tables": {"t": 3, "u": null}, "extra": true,
    });
    let tables = BTreeMap::from([("t".to_owned(), 3)]);
    assert_eq!(
        read(&backup).records,
        [BackupRecord { tables, turn: BackupTurn { is_extra: true, scheduled_at: None }, ..bare }]
    );
}

#[test]
fn a_catalogue_round_trips() {
    let mut catalogue = Catalogue::default();
    let first = BackupRecord { name: "a".to_owned(), sequence: 1, ..BackupRecord::default() };
    catalogue.begin(first.clone());
    let first = BackupRecord {
        is_taken: true,
        is_verified: true,
        taken_at: 1_700_000_000_123,
        tables: BTreeMap::from([("t".to_owned(), 3)]),
        file: BackupDigests { sha256: Some("ab".to_owned()), ..BackupDigests::default() },
        ..first
    };
    catalogue.finish(first.clone());
    catalogue.begin(BackupRecord { name: "a".to_owned(), sequence: 2, ..BackupRecord::default() });
    assert_eq!(Catalogue::parse(&catalogue.to_bytes()).unwrap(), catalogue);
    assert_eq!(catalogue.newest(), Some(&first));
    catalogue.forget_begun(2);
    assert_eq!((catalogue.records.len(), catalogue.sequence), (1, 2));
    catalogue.finish(BackupRecord { name: "a".to_owned(), sequence: 3, is_taken: true, ..first });
    assert_eq!(catalogue.records.len(), 1, "it has replaced the one of its name");
}

#[test]
fn clusters_preserve_the_backups_of_other_clusters() {
    let backup = |cluster: &str, sequence: u64, name: &str| BackupRecord {
        name: name.to_owned(),
        sequence,
        is_taken: true,
        tag: format!("{cluster}-2-{sequence}"),
        ..BackupRecord::default()
    };
    let names = |records: &[BackupRecord]| -> Vec<String> {
        records.iter().map(|record| record.name.clone()).collect()
    };
    let mut stored = Catalogue::default();
    stored.finish(backup("a-b", 1, "a1"));
    stored.finish(backup("c", 2, "same"));
    let seen_by = |cluster: &str, stored: &Catalogue| {
        Catalogue::parse(&stored.to_bytes()).unwrap().for_timeline(
            &DataVersion::from_tag(&format!("{cluster}-2-99"), &Lineage::default()).unwrap(),
        )
    };
    let mut first = seen_by("a-b", &stored);
    assert_eq!(
        (names(&first.records), names(&first.others)),
        (vec!["a1".into()], vec!["same".into()])
    );
    first.begin(backup("a-b", 3, "same"));
    let mut second = seen_by("c", &first);
    second.finish(backup("c", 4, "c4"));
    let mut first = seen_by("a-b", &second);
    first.rename_other("same", "kept");
    first.finish(backup("a-b", 3, "same"));
    assert_eq!(first.newest().map(|newest| newest.sequence), Some(5), "it was stored last");
    let second = seen_by("c", &first);
    assert_eq!(
        (names(&second.records), names(&second.others)),
        (vec!["kept".into(), "c4".into()], vec!["a1".into(), "same".into()])
    );
}

#[test]
fn a_malformed_or_newer_catalogue_is_rejected() {
    for text in ["", "{}", "{\"version\":1}", "{\"version\":1,\"copies\":[{}]}"] {
        Catalogue::parse(text.as_bytes()).unwrap_err();
    }
    let newer = Catalogue::parse(b"{\"version\":2,\"copies\":[]}").unwrap_err();
    assert_eq!(newer, CatalogueError::Newer);
}

#[test]
fn a_file_that_may_have_been_replaced_has_no_known_digest() {
    let text = br#"{"version": 1, "copies": [
            {"name": "a", "sequence": 1, "state": "taken", "verified": true, "stored_sha256": "1"},
            {"name": "b", "sequence": 2, "state": "taken", "verified": true, "stored_sha256": "2"},
            {"name": "b", "sequence": 3, "state": "begun"}]}"#;
    let files = Catalogue::parse(text).unwrap().files();
    let digests: Vec<_> = files.iter().map(|backup| backup.file.stored_sha256.as_deref()).collect();
    assert_eq!(digests, [Some("1"), None]);
}

#[test]
fn a_begun_replacement_does_not_make_the_old_file_look_newer() {
    let record = |index, is_taken| {
        let name = "b".to_owned();
        BackupRecord { name, sequence: index, index, is_taken, ..BackupRecord::default() }
    };
    let catalogue = Catalogue::from_records(9, vec![record(5, true), record(9, false)]);
    assert_eq!(catalogue.files()[0].index, 5);
}

#[test]
fn an_abandoned_backup_stays_abandoned_after_the_lineage_is_truncated() {
    let backup = BackupRecord {
        tag: "c-2-9".into(),
        lineage: Lineage::parse("2:a:9"),
        ..BackupRecord::default()
    };
    let seen_from = |tag, lineage, catalogue: &Catalogue| {
        let current = DataVersion::from_tag(tag, &Lineage::parse(lineage)).unwrap();
        Catalogue::parse(&catalogue.to_bytes()).unwrap().for_timeline(&current)
    };
    let stored = Catalogue::from_records(1, vec![backup]);
    assert_eq!(seen_from("c-70-900", "70:f:900", &stored).records.len(), 1);
    let set_back = seen_from("c-3-20", "2:a:5,3:b:20", &stored);
    assert_eq!(seen_from("c-70-900", "70:f:900", &set_back).others.len(), 1);
    assert_eq!(
        seen_from("c-3-20", "2:a:9,3:c:20", &set_back).records.len(),
        1,
        "it is taken up again"
    );
}

#[test]
fn a_folded_catalogue_equals_the_whole_one_after_each_change() {
    let backup = |sequence: u64| BackupRecord {
        name: format!("{sequence}_db"),
        sequence,
        is_taken: true,
        is_broken: sequence == 1200,
        tag: format!("{}-2-{sequence}", if sequence <= 500 { "old" } else { "new" }),
        lineage: Lineage::parse(&format!("born,0:0:0,2:a:{sequence}")),
        ..BackupRecord::default()
    };
    let stored = Catalogue::from_records(0, (1..=1800).map(backup).collect()).to_compact();
    // The last state is a rollback into the folded backups.
    for state in [1800, 640] {
        let current = backup(state).data_version();
        let [mut whole, mut folded] = [false, true]
            .map(|folds| Catalogue::read(&stored, folds).unwrap().for_timeline(&current));
        assert!(whole.folded.is_empty() && !folded.folded.is_empty());
        assert_eq!(whole.newest().unwrap().sequence, state);
        let changes: [fn(&mut Catalogue); 5] = [
            |_| (),
            |all| all.count_ages(5, 10),
            |all| all.forget_all(&["501_db".to_owned(), "600_db".to_owned(), "9_db".to_owned()]),
            |all| all.rename_other("7_db", "kept"),
            |all| all.shorten(100),
        ];
        for change in changes {
            change(&mut whole);
            change(&mut folded);
            assert!(folded.to_bytes() == whole.to_bytes(), "{state}");
            assert!(
                folded.all_taken().map(std::borrow::Cow::into_owned).eq(whole.taken().cloned())
            );
            assert!(folded.outlines() == whole.outlines() && folded.newest() == whole.newest());
            assert!(folded.is_known("9_db") && !folded.is_known("0_db"));
        }
    }
}
