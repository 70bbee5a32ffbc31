//! The client against the real `virsh` and libvirt's test driver, whose one domain is called `test`.

use test_common::{TestDir, require, skip};

use super::*;
use crate::program::is_installed;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::Source;
use twinblk_policy::guests::definition::needs::Need;

fn has_virsh() -> bool {
    is_installed("virsh") || skip("virsh is not installed")
}

fn libvirt(uri: &str) -> Libvirt {
    Libvirt::new(uri).with_timeout(Timeout::Guest)
}

#[test]
fn a_batch_has_one_reply_for_each_command_whatever_its_words() {
    require!(has_virsh());
    let odd = r#"it's; a "na\me" #"#;
    let three = [
        vec!["domstate", "test"],
        vec!["domstate", odd],
        vec!["echo", odd],
    ];
    let replies = libvirt("test:///default").batch(vec![three; BATCH_LEN_MAX]);
    assert_eq!(replies.unwrap(), [["running", "", odd]; BATCH_LEN_MAX]);
}

#[test]
fn a_domain_is_described_and_an_unknown_one_is_left_out() {
    require!(has_virsh());
    let libvirt = libvirt("test:///default");
    let found = libvirt.domain("test").describe().unwrap();
    assert_eq!(
        (found.status.condition, found.id),
        (Condition::Running, Some(1))
    );
    assert!(found.is_persistent && !found.autostarts && !found.has_managed_save);
    assert!(matches!(
        if_defined(libvirt.domain("--help").describe()),
        Ok(None)
    ));
    let statuses = libvirt
        .statuses(&["gone", "test"].map(str::to_owned))
        .unwrap();
    assert_eq!(Vec::from_iter(statuses.keys()), ["test"]);
    assert_eq!(statuses["test"].1, found.live_xml.trim_end());
}

#[test]
fn a_stopped_libvirt_answers_no_question() {
    require!(has_virsh());
    let dir = TestDir::new("no-libvirt");
    let libvirt = libvirt(&format!(
        "test+unix:///default?socket={}",
        dir.join("none").display()
    ));
    let (pool, volume) = ("images".to_owned(), "web".to_owned());
    let (name, uuid) = ("web".to_owned(), String::new());
    let domain = libvirt.domain("web");
    let errors = [
        if_defined(domain.condition()).err(),
        domain.discard_managed_save().err(),
        domain.is_backup_running(BACKUP_PREFIX).err(),
        libvirt.definitions(&["web"], [Xml::Next]).err(),
        libvirt.path_of(&Source::Volume { pool, volume }).err(),
        libvirt.judge(&Need::Identity { name, uuid }).err(),
        defined::definitions(&libvirt, &[Xml::Saved]).err(),
    ];
    for error in errors {
        assert!(
            matches!(error, Some(LibvirtError::Unreachable { .. })),
            "{error:?}"
        );
    }
    assert!(!domain.has_ended());
}

#[test]
fn a_setting_that_virsh_could_not_fetch_is_not_off() {
    let info = "Name:     Autostart: enable\nPersistent:     yes\nManaged save:   unknown\n";
    let flags = ["Persistent:", "Autostart:", "Managed save:"].map(|key| flag(info, key).ok());
    assert_eq!(flags, [Some(true), None, None]);
    assert!(flag("Autostart:      enable\n", "Autostart:").unwrap());
}
