//! The daemons make the backups that a `[backup]` table asks for.

use std::fs;

use replicator::io::clock::unix_millis;
use serde_json::json;

use crate::support::cluster::{A, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::{have, wait_until};

const HOUR: u64 = 3600;

#[test]
fn each_due_time_gets_one_backup_whichever_host_is_left() {
    require!(have(&["qemu-img"]));
    let mut cluster = Setup::default()
        .disk_len(4 << 20)
        .timing("default")
        .serving();
    let (target, now) = (cluster.dir.join("nas"), unix_millis() / 1000);
    fs::create_dir(&target).unwrap();
    // The table has been in force for a while, so times of the last hours count as missed.
    let logs = [A, B].map(|node| {
        cluster
            .state_dir(node)
            .join(format!("backups/{RES}.events"))
    });
    for log in &logs {
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        let planned =
            json!([{ "stamp": (now - 9 * HOUR) * 1000, "event": { "event": "planned" } }]);
        fs::write(log, planned.to_string()).unwrap();
    }
    let plain = fs::read_to_string(cluster.config_file()).unwrap();
    let schedule = |cluster: &Cluster, node, hours_ago: u64, more: &str| {
        let (hour, target) = (now / HOUR - hours_ago, target.display());
        let table = format!(
            "[backup]\ndirectory = '{target}'\nschedule = '{:02}:00'\n{more}",
            hour % 24
        );
        fs::write(cluster.config_file(), format!("{plain}{table}")).unwrap();
        cluster.adm(node, &["apply"]).ok();
        hour * HOUR
    };
    let wait_fulfilled = |node: usize, due: u64| {
        let event = format!("\"due_unix_seconds\":{due}");
        wait_until("the backup is made", 3 * TIMEOUT, || {
            fs::read_to_string(&logs[node]).unwrap().contains(&event)
        });
    };
    let made = || [1, 2].map(|it| target.join(format!("{RES}/backup-{it:06}.json")).exists());

    schedule(&cluster, A, 3, "");
    for node in [A, B] {
        cluster.wait_problem(node, "W0315", "nothing is mounted there");
    }
    let by_hand = cluster.adm(
        A,
        &["backup", RES, "--to", target.join(RES).to_str().unwrap()],
    );
    assert_contains!(by_hand.stderr, "nothing is mounted there");
    assert_eq!(fs::read_dir(&target).unwrap().count(), 0);
    let local = "mount-point = '/'\nkeep-daily = 2\n";
    wait_fulfilled(B, schedule(&cluster, A, 3, local));
    cluster.wait_no_problem(B, "W0315");
    assert_eq!(made(), [true, false]);

    // The backup that was just made would also count for the next time.
    fs::remove_dir_all(target.join(RES)).unwrap();
    cluster.fail_over_to(B);
    let due = schedule(&cluster, B, 2, local);
    wait_fulfilled(B, due);
    cluster.start(A).unwrap();
    wait_fulfilled(A, due);
    cluster.wait_both_up_to_date(B);
    assert_eq!(made(), [true, false]);

    // A later resource of this name begins without backups.
    cluster.demote(B);
    cluster.adm(B, &["remove", RES, "--yes"]).ok();
    for log in &logs {
        let events = fs::read_to_string(log).unwrap();
        assert!(
            !events.contains("fulfilled") && !log.with_extension("time").exists(),
            "{events}"
        );
    }
}
