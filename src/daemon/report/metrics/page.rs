//! The page for people: the resources as a table, then what `twinadm status` prints. It reloads every five seconds,
//! and has no scripts or actions.

use std::fmt::{self, Write as _};

use twinblk_api::text::{Detail, status_text};
use twinblk_api::{PeerVolumeStatus, ResourceStatus, Status, VolumeStatus};

const STYLE: &str = ":root{color-scheme:light dark}\
body{font:15px/1.5 system-ui,sans-serif;margin:min(2rem,4vw);color:#1b1f24;background:#fff}\
div{overflow-x:auto}pre{white-space:pre-wrap;overflow-wrap:anywhere}\
table{border-collapse:collapse}th,td{text-align:left;padding:.3rem .9rem .3rem 0;white-space:nowrap;\
border-bottom:1px solid #d8dee4;vertical-align:top}th{font-weight:600}\
td:last-child{white-space:normal;min-width:16rem}\
.bad{color:#b3261e;font-weight:600}.small{color:#57606a}\
@media(prefers-color-scheme:dark){body{color:#e6edf3;background:#0d1117}th,td{border-color:#30363d}\
.bad{color:#ff7b72}.small{color:#8b949e}}";

/// The whole page.
pub(super) fn render(status: &Status) -> String {
    let cluster = &status.cluster;
    let mut page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta http-equiv=refresh content=5>\
         <meta name=viewport content=\"width=device-width\"><title>twinblk {0}</title>\
         <style>{STYLE}</style><h1>{1}</h1><p>node {0} · quorum {2} ({3} of {4} voters)",
        Text(&status.node),
        Text(&cluster.name),
        if cluster.quorum {
            "yes"
        } else {
            "<span class=bad>no</span>"
        },
        cluster.voters_seen,
        cluster.voters,
    );
    if let Some(arbitrator) = &cluster.arbitrator {
        let seen = if arbitrator.seen {
            "ok"
        } else {
            "<span class=bad>silent</span>"
        };
        _ = write!(page, " · arbitrator {} {seen}", Text(&arbitrator.node));
    }
    if cluster.insecure {
        page.push_str(" · <span class=bad>clear text</span>");
    }
    for why in [&cluster.tls_mismatch, &cluster.version_mismatch]
        .into_iter()
        .flatten()
    {
        _ = write!(page, " · <span class=bad>{}</span>", Text(why));
    }
    page.push_str("</p><div><table><tr><th>resource<th>role<th>disk<th>peer<th>sync<th>clients<th>status</tr>");
    for resource in &status.resources {
        push_row(&mut page, resource);
    }
    let text = status_text(status, Detail::default());
    _ = write!(
        page,
        "</table></div><pre>{}</pre><p class=small>{} · <a href=/metrics>metrics</a> · <a href=/status.json>JSON</a></p></html>",
        Text(&text),
        Text(&status.generated)
    );
    page
}

fn push_row(page: &mut String, resource: &ResourceStatus) {
    let role = resource.role.map_or("down", |role| role.word());
    _ = write!(page, "<tr><td>{}<td>{role}<td>", Text(&resource.name));
    let disks = resource.volumes.iter().filter_map(VolumeStatus::shown_disk);
    push_words(page, disks.map(|disk| disk.word()));
    page.push_str("<td>");
    for peer in &resource.peers {
        _ = write!(page, "{} {} ", Text(&peer.node), peer.connection.word());
        push_words(page, peer.volumes.iter().map(|volume| volume.disk.word()));
    }
    page.push_str("<td>");
    let states: Vec<_> = resource.peer_volumes().map(sync_text).collect();
    push_words(page, states.iter().map(String::as_str));
    page.push_str("<td>");
    let clients = resource.nbd_clients();
    _ = write!(page, "{clients}<td>");
    if let Some(why) = &resource.status {
        let class = resource.problem.as_ref().map_or("small", |_| "bad");
        _ = write!(page, "<span class={class}>{}</span>", Text(why));
    }
    page.push_str("</tr>");
}

fn sync_text(volume: &PeerVolumeStatus) -> String {
    let Some(resync) = &volume.resync else {
        return volume.replication.word().to_owned();
    };
    // Rounded down, so that 100 means finished.
    let percent = (resync.done_ratio * 1000.0).floor() / 10.0;
    match resync.eta_seconds {
        Some(eta) => format!("{percent:.1} %, {eta} s left"),
        None => format!("{percent:.1} %"),
    }
}

fn push_words<'a>(page: &mut String, words: impl Iterator<Item = &'a str>) {
    page.push_str(&words.collect::<Vec<_>>().join(", "));
}

/// Text, escaped for HTML.
struct Text<'a>(&'a str);

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for char in self.0.chars() {
            match char {
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '&' => f.write_str("&amp;")?,
                '"' => f.write_str("&quot;")?,
                char => f.write_char(char)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::ResyncStatus;

    use crate::report::status::tests::of_a_serving_primary;

    use super::*;

    #[test]
    fn what_the_page_quotes_is_no_markup() {
        let mut status = of_a_serving_primary();
        status.resources[0].status = Some("<script>&\"".to_owned());
        let page = render(&status);
        assert!(page.contains("&lt;script&gt;&amp;&quot;"));
        assert!(!page.contains("<script"));
        // It also has what a terminal shows.
        assert!(page.contains("role:Primary disk:"), "{page}");
    }

    #[test]
    fn volumes_are_told_apart_and_only_a_problem_is_red() {
        let mut status = of_a_serving_primary();
        let resource = &mut status.resources[0];
        (resource.status, resource.problem) = (Some("a remark".to_owned()), None);
        let volumes = &mut resource.peers[0].volumes;
        volumes.insert(0, volumes[0].clone());
        volumes[0].resync = Some(ResyncStatus::new(99_999, 100_000, None, None));
        let page = render(&status);
        assert!(page.contains("<td>99.9 %, "), "{page}");
        assert!(page.contains("<span class=small>a remark"), "{page}");
    }
}
