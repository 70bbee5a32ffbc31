//! Directories of certificates, good and bad, and conversations under them.

use std::fs;

use rcgen::{KeyPair, date_time_ymd};
use test_common::authority::{Authority, Use};
use twinblk_api::rfc3339_seconds;

use super::*;
use test_common::TestDir;

fn error_of(dir: &Path) -> String {
    Certificates::open(dir).unwrap_err().to_string()
}

#[test]
fn a_set_is_read_and_each_missing_file_is_named() {
    let dir = TestDir::new("certificates");
    let authority = Authority::new();
    authority.write_server(&dir);
    let (_, doubt) = Certificates::open(&dir).unwrap();
    assert!(doubt.is_none(), "{doubt:?}");
    for name in [CA_CERTIFICATE, SERVER_CERTIFICATE, SERVER_KEY] {
        authority.write_server(&dir);
        fs::remove_file(dir.join(name)).unwrap();
        assert!(error_of(&dir).contains(name));
        fs::write(dir.join(name), "no PEM").unwrap();
        assert!(error_of(&dir).contains(name));
        fs::remove_file(dir.join(name)).unwrap();
    }
    authority.write_server(&dir);
    fs::write(dir.join(CA_REVOCATIONS), "").unwrap();
    assert!(error_of(&dir).contains(CA_REVOCATIONS));
}

#[test]
fn another_certificates_key_is_refused() {
    let dir = TestDir::new("certificates");
    Authority::new().write_server(&dir);
    let other = KeyPair::generate().unwrap().serialize_pem();
    fs::write(dir.join(SERVER_KEY), other).unwrap();
    assert!(error_of(&dir).contains(SERVER_KEY));
}

/// A server certificate that clients would refuse does not keep a node from starting, since it has other guests. On a
/// reload such a set does not replace one that works.
#[test]
fn a_set_that_no_client_takes_starts_but_replaces_nothing() {
    let stale = {
        let mut params = Authority::params(Use::Server, "server");
        params.not_after = date_time_ymd(2020, 1, 1);
        params
    };
    let of_a_client = Authority::params(Use::Client, "server");
    for params in [stale, of_a_client] {
        let dir = TestDir::new("certificates");
        let authority = Authority::new();
        authority.write_server(&dir);
        let (certificates, _) = Certificates::open(&dir).unwrap();
        let before = certificates.current();
        authority.write(&dir, "server", &authority.issue(&params));
        let (_, doubt) = Certificates::open(&dir).unwrap();
        assert!(doubt.is_some());
        certificates.reload().unwrap_err();
        assert!(Arc::ptr_eq(&before, &certificates.current()));
        authority.write_server(&dir);
        certificates.reload().unwrap();
        assert!(!Arc::ptr_eq(&before, &certificates.current()));
    }
    // A certificate of an authority that the clients do not know.
    let dir = TestDir::new("certificates");
    let ours = Authority::new();
    let theirs = Authority::new().issue(&Authority::params(Use::Server, "server"));
    ours.write(&dir, "server", &theirs);
    assert!(Certificates::open(&dir).unwrap().1.is_some());
}

/// Story: the clock was a year ahead when the renewed certificate came, so it was refused. Nobody sends SIGHUP again
/// when the clock is right.
#[test]
fn a_set_that_was_refused_is_read_again_until_it_is_accepted() {
    let dir = TestDir::new("certificates");
    let authority = Authority::new();
    authority.write_server(&dir);
    let (certificates, _) = Certificates::open(&dir).unwrap();
    let before = certificates.current();
    assert!(!certificates.must_retry() && !certificates.retry());
    let mut stale = Authority::params(Use::Server, "server");
    stale.not_after = date_time_ymd(2020, 1, 1);
    authority.write(&dir, "server", &authority.issue(&stale));
    certificates.reload().unwrap_err();
    for _ in 0..2 {
        assert!(certificates.must_retry() && !certificates.retry());
    }
    authority.write_server(&dir);
    assert!(certificates.must_retry() && certificates.retry());
    assert!(!Arc::ptr_eq(&before, &certificates.current()));
    assert!(!certificates.must_retry() && !certificates.retry());
}

#[test]
fn it_is_known_when_a_server_certificate_expires() {
    let dir = TestDir::new("certificates");
    let authority = Authority::new();
    let expires = |use_for, year| {
        let mut params = Authority::params(use_for, "server");
        params.not_before = date_time_ymd(2019, 3, 4);
        params.not_after = date_time_ymd(year, 5, 6);
        authority.write(&dir, "server", &authority.issue(&params));
        let (certificates, _) = Certificates::open(&dir).unwrap();
        let valid = certificates.valid()?;
        assert_eq!(rfc3339_seconds(valid.start * 1000), "2019-03-04T00:00:00Z");
        Some(rfc3339_seconds(valid.end * 1000))
    };
    for year in [2020, 2931] {
        let date = format!("{year}-05-06T00:00:00Z");
        assert_eq!(expires(Use::Server, year), Some(date));
    }
    assert_eq!(expires(Use::Client, 2931), None, "no client takes it");
}

#[test]
fn nothing_of_the_key_is_printed() {
    let dir = TestDir::new("certificates");
    Authority::new().write_server(&dir);
    let (certificates, _) = Certificates::open(&dir).unwrap();
    let shown = format!("{certificates:?}");
    assert!(shown.len() < 200 && shown.contains("dir"), "{shown}");
}

#[test]
fn the_subject_of_an_issued_certificate_is_its_name() {
    let issued = Authority::new().issue(&Authority::params(Use::Client, "kvm-a"));
    let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
    let subject = subject_of(&der).unwrap();
    assert_eq!(subject.to_string(), "CN=kvm-a");
}
