//! Formats the result of `twinadm bench net`. The daemons of two nodes measure the round-trip time and the throughput
//! of their connection, and return a [`NetReport`]. This file turns that into text and into the [`Report`] that all
//! benchmarks share, with a *verdict*: one sentence on what the figures mean for a guest. Does no I/O.

use replicator::types::Compression;
use twinblk_api::{NetCase, NetReport};

use super::report::{Case, Machine, Report};
use twinblk_api::text::size;

/// Names of the two cases of a result.
const ECHO: &str = "4k-echo-1";
const THROUGHPUT: &str = "net-throughput";

/// The advice for a slow link.
const COMPRESS: &str = "compression could up to double large writes and resyncs on this link, but shows their \
                        lengths through TLS: twinadm set net.compression=lz4";

/// Whether the link carries data, which one to the arbitrator does not, and is slow enough for `[net] compression` to
/// pay.
pub(super) fn would_compression_pay(measured: &NetReport) -> bool {
    measured.replicates
        && measured.throughput.bytes_per_second() < Compression::LINK_RATE_MAX as f64
}

/// The measurement in the form that all results have, so that two of them can be compared.
pub(super) fn report(
    measured: &NetReport,
    machine: Option<Machine>,
    suggests_compression: bool,
) -> Report {
    let cases = vec![
        case(ECHO, &measured.echo),
        case(THROUGHPUT, &measured.throughput),
    ];
    let verdict = match suggests_compression {
        true => format!("{}; {COMPRESS}", verdict(measured)),
        false => verdict(measured),
    };
    Report::new(
        "net",
        describe_connection(measured),
        machine,
        cases,
        verdict,
    )
}

fn case(name: &str, measured: &NetCase) -> Case {
    Case {
        name: name.to_owned(),
        block_bytes: measured.message_bytes,
        depth: measured.depth,
        operations: measured.messages,
        operations_per_second: measured.bytes_per_second() / measured.message_bytes as f64,
        bytes_per_second: measured.bytes_per_second(),
        p50_microseconds: measured.p50_microseconds,
        p99_microseconds: measured.p99_microseconds,
        p999_microseconds: measured.p999_microseconds,
    }
}

fn describe_connection(measured: &NetReport) -> String {
    let (from, to) = (&measured.from, &measured.to);
    let mtu = measured
        .mtu
        .map_or("unknown".to_owned(), |mtu| mtu.to_string());
    let tls = if measured.tls { "on" } else { "off" };
    format!(
        "{} {} → {} {}   mtu {mtu}   tls {tls}   {} streams",
        from.node, from.address, to.node, to.address, measured.throughput.streams
    )
}

pub(super) fn text(measured: &NetReport, suggests_compression: bool) -> String {
    let advice = match suggests_compression {
        true => format!("  advice       {COMPRESS}\n"),
        false => String::new(),
    };
    let (rate, echo) = (measured.throughput.bytes_per_second(), &measured.echo);
    format!(
        "{}\n  throughput   {:.2} Gbit/s ({}/s)        4 KiB echo  p50 {:.0} µs  p99 {:.0} µs  p99.9 {:.0} µs\n  \
         verdict      {}\n{advice}",
        describe_connection(measured),
        rate * 8.0 / 1e9,
        bytes(rate),
        echo.p50_microseconds,
        echo.p99_microseconds,
        echo.p999_microseconds,
        verdict(measured)
    )
}

/// What the figures mean for a guest.
fn verdict(measured: &NetReport) -> String {
    let echo = measured.echo.p50_microseconds;
    if !measured.replicates {
        return format!(
            "this connection carries votes, not data: half of them take {echo:.0} µs or more"
        );
    }
    format!(
        "guests' replicated writes cannot exceed {}/s together, except as zeroes or compressed; half of the \
         synchronous ones wait {echo:.0} µs or more for the network",
        bytes(measured.throughput.bytes_per_second())
    )
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate that was counted in bytes"
)]
pub(super) fn bytes(rate: f64) -> String {
    size(rate as u64)
}

#[cfg(test)]
mod tests {
    use twinblk_api::NetEnd;

    use super::*;

    fn measured() -> NetReport {
        let end = |node: &str, address: &str| NetEnd {
            node: node.to_owned(),
            address: address.to_owned(),
        };
        let case = |message_bytes, messages| NetCase {
            streams: 4,
            message_bytes,
            depth: 64,
            messages,
            seconds: 2.0,
            p50_microseconds: 41.2,
            p99_microseconds: 88.0,
            p999_microseconds: 210.0,
        };
        NetReport {
            from: end("kvm-a", "10.9.0.1"),
            to: end("kvm-b", "10.9.0.2"),
            mtu: Some(9000),
            tls: false,
            replicates: true,
            echo: case(4096, 40_000),
            throughput: case(1 << 18, 8192),
        }
    }

    #[test]
    fn the_way_its_figures_and_what_they_mean_are_three_lines() {
        let expected = "\
kvm-a 10.9.0.1 → kvm-b 10.9.0.2   mtu 9000   tls off   4 streams
  throughput   8.59 Gbit/s (1.0 GiB/s)        4 KiB echo  p50 41 µs  p99 88 µs  p99.9 210 µs
  verdict      guests' replicated writes cannot exceed 1.0 GiB/s together, except as zeroes or compressed; half of the synchronous ones wait 41 µs or more for the network
";
        assert_eq!(text(&measured(), false), expected);
        let to_arbitrator = NetReport {
            replicates: false,
            ..measured()
        };
        assert!(text(&to_arbitrator, false).contains("this connection carries votes"));
    }

    #[test]
    fn compression_is_advised_for_a_data_link_of_up_to_two_and_a_half_gigabits() {
        let at = |megabytes: u64| {
            let mut link = measured();
            link.throughput.messages = 2 * megabytes * 1_000_000 / (1 << 18);
            link
        };
        let pays = [118, 295, 590, 1180].map(|it| would_compression_pay(&at(it)));
        assert_eq!(pays, [true, true, false, false]);
        let to_arbitrator = NetReport {
            replicates: false,
            ..at(118)
        };
        assert!(!would_compression_pay(&to_arbitrator));
        let command = ": twinadm set net.compression=lz4";
        assert!(text(&at(118), true).ends_with(&format!("{command}\n")));
        assert!(report(&at(118), None, true).to_json().contains(command));
    }

    #[test]
    fn a_result_has_its_verdict_too() {
        let report = report(&measured(), None, false);
        assert_eq!(report.cases.len(), 2);
        assert!((report.cases[0].operations_per_second - 20_000.0).abs() < 0.1);
        let markdown = report.to_markdown();
        assert!(markdown.contains("net kvm-a 10.9.0.1 → kvm-b") && markdown.contains("wait 41 µs"));
    }
}
