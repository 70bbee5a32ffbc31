//! Turns what the daemons measured between two nodes into a result and into text. Pure.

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

/// Whether the link is slow enough for `[net] compression` to pay.
pub(super) fn would_compression_pay(found: &NetReport) -> bool {
    found.replicates && found.throughput.bytes_per_second() < Compression::LINK_RATE_MAX as f64
}

/// The measurement in the form that all results have, so that two of them can be compared. `advises`: to
/// turn compression on.
pub(super) fn report(found: &NetReport, machine: Option<Machine>, advises: bool) -> Report {
    let cases = vec![case(ECHO, &found.echo), case(THROUGHPUT, &found.throughput)];
    let verdict = match advises {
        true => format!("{}; {COMPRESS}", verdict(found)),
        false => verdict(found),
    };
    Report::new("net", way(found), machine, cases, verdict)
}

fn case(name: &str, found: &NetCase) -> Case {
    Case {
        name: name.to_owned(),
        block_bytes: found.message_bytes,
        depth: found.depth,
        operations: found.messages,
        operations_per_second: found.bytes_per_second() / found.message_bytes as f64,
        bytes_per_second: found.bytes_per_second(),
        p50_microseconds: found.p50_microseconds,
        p99_microseconds: found.p99_microseconds,
        p999_microseconds: found.p999_microseconds,
    }
}

fn way(found: &NetReport) -> String {
    let (from, to) = (&found.from, &found.to);
    let mtu = found
        .mtu
        .map_or("unknown".to_owned(), |mtu| mtu.to_string());
    let tls = if found.tls { "on" } else { "off" };
    format!(
        "{} {} → {} {}   mtu {mtu}   tls {tls}   {} streams",
        from.node, from.address, to.node, to.address, found.throughput.streams
    )
}

pub(super) fn text(found: &NetReport, advises: bool) -> String {
    let advice = match advises {
        true => format!("  advice       {COMPRESS}\n"),
        false => String::new(),
    };
    let (rate, echo) = (found.throughput.bytes_per_second(), &found.echo);
    format!(
        "{}\n  throughput   {:.2} Gbit/s ({}/s)        4 KiB echo  p50 {:.0} µs  p99 {:.0} µs  p99.9 {:.0} µs\n  \
         verdict      {}\n{advice}",
        way(found),
        rate * 8.0 / 1e9,
        bytes(rate),
        echo.p50_microseconds,
        echo.p99_microseconds,
        echo.p999_microseconds,
        verdict(found)
    )
}

/// What the figures mean for a guest.
fn verdict(found: &NetReport) -> String {
    let echo = found.echo.p50_microseconds;
    if !found.replicates {
        return format!(
            "this connection carries votes, not data: half of them take {echo:.0} µs or more"
        );
    }
    format!(
        "guests' replicated writes cannot exceed {}/s together, except as zeroes or compressed; half of the \
         synchronous ones wait {echo:.0} µs or more for the network",
        bytes(found.throughput.bytes_per_second())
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

    fn found() -> NetReport {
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
        assert_eq!(text(&found(), false), expected);
        let to_arbitrator = NetReport {
            replicates: false,
            ..found()
        };
        assert!(text(&to_arbitrator, false).contains("this connection carries votes"));
    }

    #[test]
    fn compression_is_advised_for_a_data_link_of_up_to_two_and_a_half_gigabits() {
        let at = |megabytes: u64| {
            let mut found = found();
            found.throughput.messages = 2 * megabytes * 1_000_000 / (1 << 18);
            found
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
        let report = report(&found(), None, false);
        assert_eq!(report.cases.len(), 2);
        assert!((report.cases[0].operations_per_second - 20_000.0).abs() < 0.1);
        let markdown = report.to_markdown();
        assert!(markdown.contains("net kvm-a 10.9.0.1 → kvm-b") && markdown.contains("wait 41 µs"));
    }
}
