//! Tests the parsing of age keys, and the encryption and decryption of streams.

use std::fs;
use std::io::{self, Read};

use super::*;

fn pair(is_post_quantum: bool) -> (Recipients, Identities) {
    let keys = generate(is_post_quantum);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("\u{feff}# a comment\r\n\r\n {}\r\n", keys.secret)).unwrap();
    (Recipients::read(&[keys.public]).unwrap(), Identities::read(&[file]).unwrap())
}

fn encrypted(recipients: &Recipients, plaintext: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    recipients.encrypt(plaintext).unwrap().read_to_end(&mut bytes).unwrap();
    bytes
}

fn opened(identities: &Identities, source: impl Read) -> Result<Vec<u8>, DecryptionError> {
    let mut plaintext = Vec::new();
    match identities.open(source)?.read_to_end(&mut plaintext) {
        Ok(_) => Ok(plaintext),
        Err(error) if DecryptionError::is_damage(&error) => Err(DecryptionError::Damaged),
        Err(error) => Err(DecryptionError::Unreadable(error)),
    }
}

#[test]
fn every_length_round_trips_with_both_kinds_of_keys() {
    for (recipients, identities) in [pair(false), pair(true)] {
        assert!(identities.belong_to(&recipients));
        for length in [0, 1, 65_535, 65_536, 65_537, 131_072, 200_000] {
            let plaintext: Vec<u8> = (0..=250).cycle().take(length).collect();
            let bytes = encrypted(&recipients, &plaintext);
            assert!(is_encrypted(&bytes));
            assert_eq!(opened(&identities, &bytes[..]).unwrap(), plaintext);
            assert_eq!(opened(&identities, &plaintext[..]).unwrap(), plaintext);
        }
    }
}

#[test]
fn truncation_and_flipped_bits_are_detected() {
    let (recipients, identities) = pair(false);
    let bytes = encrypted(&recipients, &vec![7; 70_000]);
    let end_of_chunk = bytes.len() - (70_000 - 65_536) - 16;
    for at in (START_BYTES..400).chain([end_of_chunk, bytes.len() - 1]) {
        assert!(matches!(opened(&identities, &bytes[..at]), Err(DecryptionError::Damaged)), "{at}");
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        let result = opened(&identities, &changed[..]);
        assert!(
            matches!(result, Err(DecryptionError::Damaged | DecryptionError::WrongIdentity)),
            "{at}"
        );
    }
}

#[test]
fn a_source_error_is_not_reported_as_damage() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }
    let (recipients, identities) = pair(false);
    let bytes = encrypted(&recipients, &[7; 2000]);
    for at in 0..600 {
        let result = opened(&identities, bytes[..at].chain(Broken));
        assert!(matches!(result, Err(DecryptionError::Unreadable(_))), "{at}");
    }
}

#[test]
fn a_missing_key_and_a_wrong_one_are_told_apart() {
    let ((recipients, _), (_, other)) = (pair(false), pair(false));
    let bytes = encrypted(&recipients, b"secret");
    assert!(!other.belong_to(&recipients));
    assert!(matches!(opened(&other, &bytes[..]), Err(DecryptionError::WrongIdentity)));
    assert!(matches!(opened(&Identities::default(), &bytes[..]), Err(DecryptionError::NoIdentity)));
}

#[test]
fn bad_keys_are_refused_without_showing_a_secret() {
    let keys = generate(false);
    let refusal = |given: &[&str]| {
        let given: Vec<String> = given.iter().map(|&key| key.to_owned()).collect();
        Recipients::read(&given).err().unwrap()
    };
    assert!(matches!(refusal(&[]), KeyError::NoRecipient));
    assert!(matches!(refusal(&[""]), KeyError::BadRecipient(_)));
    assert!(matches!(refusal(&[&keys.public[..40]]), KeyError::BadRecipient(_)));
    assert!(matches!(refusal(&[&keys.secret]), KeyError::SecretAsRecipient));
    assert!(matches!(refusal(&[&keys.public, &generate(true).public]), KeyError::Mixed));
    assert!(matches!(refusal(&["/no/such/file"]), KeyError::Unreadable { .. }));
    assert!(matches!(Identities::read(&[&keys.secret]), Err(KeyError::SecretAsPath)));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, &keys.public).unwrap();
    assert!(matches!(Identities::read(&[&file]), Err(KeyError::NoIdentity(_))));
    fs::write(&file, format!("#\n{}", &keys.secret[..50])).unwrap();
    assert!(matches!(Identities::read(&[&file]), Err(KeyError::BadIdentity { line: 2, .. })));
}

#[test]
fn ssh_and_plug_in_keys_are_identified_in_the_error() {
    let (file, public) = (tempfile::NamedTempFile::new().unwrap(), generate(false).public);
    let path = file.path().display().to_string();
    for (key, kind) in [
        ("ssh-ed25519 AAAAC3Nz/aC1l ann@box", "SSH"),
        ("-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA", "SSH"),
        (&public.replace("age1", "age1yubikey1"), "a plug-in"),
        ("AGE-PLUGIN-YUBIKEY-1AAAA", "a plug-in"),
    ] {
        fs::write(&file, format!("# a comment\n{key}\n")).unwrap();
        let given = [key.to_owned(), path.clone()].map(|key| Recipients::read(&[key]).err());
        for error in given.into_iter().chain([Identities::read(&[&file]).err()]) {
            let message = error.unwrap().to_string();
            assert!(
                message.contains(&format!("is a key of {kind}")) && !message.contains("AAAA"),
                "{message}"
            );
        }
    }
    let mistyped = format!("{}1{}", &public[..9], &public[10..]);
    assert!(matches!(Recipients::read(&[mistyped]), Err(KeyError::BadRecipient(_))));
}
