//! `twinadm status --nagios`: the health of the cluster as one line and an exit code, in the format of a Nagios plugin.

use twinblk_api::{Severity, Status};

/// NRPE passes on 1,024 bytes, which must include the start of the line and the performance data.
const TEXT_LEN_MAX: usize = 900;

/// The line and the exit code of `--nagios`.
pub fn nagios(status: &Status) -> (String, u8) {
    let severity = status.severity();
    let word = match severity {
        Severity::Note => "OK",
        Severity::Warning => "WARNING",
        Severity::Critical => "CRITICAL",
    };
    let mut problems = status.problems_by_cause();
    // Long lines are cut off, so the worst comes first.
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    let mut sentences: Vec<String> = problems.into_iter().map(|problem| problem.what).collect();
    if sentences.is_empty() {
        sentences.push(format!("{} resources", status.resources.len()));
    }
    // A `|` would begin the performance data.
    let mut text = sentences
        .join("; ")
        .replace('|', "/")
        .replace(char::is_control, " ");
    if let Some((end, _)) = text.char_indices().find(|(at, _)| *at >= TEXT_LEN_MAX) {
        text.replace_range(end.., "... (see twinadm status)");
    }
    let (count, problems) = (status.resources.len(), status.cluster.problems);
    let line = format!("TWINBLK {word} - {text}|resources={count} problems={problems}\n");
    (line, severity.level())
}

#[cfg(test)]
mod tests {
    use twinblk_api::{CertificateStatus, ClusterStatus, Code, PingStatus};

    use super::super::samples::{healthy, quorum_lost, resyncing};
    use super::*;

    #[test]
    fn the_three_degrees_have_their_codes() {
        assert_eq!(healthy().severity().exit(), 0);
        assert_eq!(resyncing().severity().exit(), 12);
        assert_eq!(quorum_lost().severity().exit(), 13);
    }

    #[test]
    fn nagios_gets_one_line() {
        assert_eq!(
            nagios(&healthy()),
            (
                "TWINBLK OK - 2 resources|resources=2 problems=0\n".to_owned(),
                0
            )
        );
        let (line, exit) = nagios(&resyncing());
        assert_eq!(exit, 1);
        assert!(
            line.starts_with("TWINBLK WARNING - vm-web: one up-to-date copy"),
            "{line}"
        );
        assert_eq!(nagios(&quorum_lost()).1, 2);
    }

    #[test]
    fn a_node_without_a_vote_is_a_degradation() {
        let mut status = healthy();
        status.cluster.store_error = Some("no space left".to_owned());
        assert_eq!(status.severity(), Severity::Warning);
        let (line, exit) = nagios(&status.concluded());
        assert!(line.contains("so it has none: no space left|"), "{line}");
        assert_eq!(exit, 1);
        let mut status = healthy();
        status.cluster.store_full = Some("no space left".to_owned());
        let (line, exit) = nagios(&status.concluded());
        assert!(
            line.contains("so it has none on them: no space left|"),
            "{line}"
        );
        assert_eq!(exit, 1);
    }

    /// Story: the gateway of the guests does not answer one host. `status` counts that as a problem, so a check must
    /// not stay green.
    #[test]
    fn each_problem_that_status_counts_is_a_degradation_with_a_sentence() {
        type Change = fn(&mut ClusterStatus);
        let changes: [(&str, Change); 9] = [
            ("the arbitrator arb does not answer", |it| {
                it.arbitrator.as_mut().unwrap().seen = false;
            }),
            ("two copies of the arbitrator arb run", |it| {
                it.arbitrator.as_mut().unwrap().two_run = true;
            }),
            ("kvm-a is in standby", |it| it.standby = true),
            ("maintenance is on at kvm-a", |it| it.maintenance = true),
            ("automation is frozen at kvm-a", |it| it.frozen = true),
            ("other keys", |it| {
                it.tls_mismatch = Some("other keys".to_owned());
            }),
            ("a newer version", |it| {
                it.version_mismatch = Some("a newer version".to_owned());
            }),
            ("192.168.1.1 of [quorum] ping does not answer kvm-a", |it| {
                it.ping = vec![PingStatus {
                    address: "192.168.1.1".to_owned(),
                    reached: false,
                    seconds: 60.0,
                }];
            }),
            (
                "kvm-a cannot record its votes, so it has none: no space left",
                |it| {
                    it.store_error = Some("no space left".to_owned());
                },
            ),
        ];
        for (words, change) in changes {
            let mut status = healthy();
            change(&mut status.cluster);
            let status = status.concluded();
            assert_eq!(status.severity(), Severity::Warning, "{words}");
            let (line, exit) = nagios(&status);
            let expected = format!("TWINBLK WARNING - {words}|resources=2 problems=1\n");
            assert_eq!((line, exit), (expected, 1));
        }
    }

    #[test]
    fn an_expired_certificate_keeps_clients_out_and_is_critical() {
        let (mut status, at) = (healthy(), 1_795_291_451);
        status.cluster.nbd_certificate = Some(CertificateStatus::new(&(0..at), at * 1000));
        let (line, exit) = nagios(&status.concluded());
        let expected =
            "TWINBLK CRITICAL - the certificate of kvm-a for NBD over TCP expired on 2026-11-21|";
        assert!(line.starts_with(expected) && exit == 2, "{line}");
    }

    /// Takeovers only last longer then, so it is a note.
    #[test]
    fn another_timing_is_named_and_no_degradation() {
        let mut status = healthy();
        status.cluster.other_timing = Some("kvm-b".to_owned());
        let (line, exit) = nagios(&status.concluded());
        assert_eq!(exit, 0);
        assert!(line.contains("different timing profiles|"), "{line}");
    }

    #[test]
    fn text_of_users_cannot_end_the_line_or_begin_its_data() {
        let mut status = healthy();
        status.cluster.store_error = Some("/srv/a|b\nc".to_owned());
        let (line, _) = nagios(&status.concluded());
        assert!(
            line.ends_with(": /srv/a/b\\nc|resources=2 problems=1\n"),
            "{line}"
        );
    }

    /// NRPE cuts off longer lines, and with them the performance data.
    #[test]
    fn many_different_problems_leave_room_for_the_performance_data() {
        let mut status = healthy();
        status.cluster.file_conflicts = (0..40).map(|nr| format!("größe-{nr}.toml")).collect();
        let (line, _) = nagios(&status.concluded());
        assert!(line.len() <= 1024, "{line}");
        assert!(
            line.ends_with("(see twinadm status)|resources=2 problems=40\n"),
            "{line}"
        );
    }

    #[test]
    fn an_unknown_error_id_is_worse_than_an_unknown_warning() {
        let mut status = healthy();
        status.resources[0].problem = Some(Code::Unknown(*b"W9999"));
        assert_eq!(status.severity(), Severity::Warning);
        status.resources[0].problem = Some(Code::Unknown(*b"E9999"));
        assert_eq!(status.severity(), Severity::Critical);
    }
}
