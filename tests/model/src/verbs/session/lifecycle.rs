//! Rounds in which the guest is renamed, deleted, restored, or changed with `virsh` behind twinblk's back.
//!
//! For example, an edit on the Primary must reach the other host, and one on the Secondary must be undone. The
//! administrator types only what `status` advises. Afterwards the guest must start, and move or fail over.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use testkit::advice::steps;
use testkit::cluster::{HOSTS, NAMES};
use testkit::error::{Result, ensure, unexpected};
use testkit::wait::{eventually, holds_within};

use super::{Session, guest};
use crate::transport::Transport;
use crate::verbs::lab::domains::{self, GUEST_NAMES};
use crate::verbs::lab::guest::{manage, set_migration, share};
use crate::verbs::lab::{TIMEOUT, backups, commands, files, peer};
use crate::verbs::model::{Action, Definition, Guest, Kind, Power, Verb, same};
use crate::verbs::schedule::{Change, Role};

/// A deletion that is to be interrupted runs for up to this long.
const DELETION_MS_MAX: usize = 2000;

pub(super) fn play(session: &mut Session<'_>, change: Change) -> Result<()> {
    let mut definition = session
        .tracker
        .definition
        .clone()
        .ok_or(unexpected("no guest"))?;
    await_definition(session, &definition)?;
    let runs = match change {
        Change::Power(power, Role::Primary) => power == Power::Destroy,
        Change::Rename(Role::Primary) => false,
        _ => session.dice.one_in(2),
    };
    guest::set_running(session, runs)?;
    apply(session, change, &mut definition)?;
    await_definition(session, &definition)?;
    if let Some(real) = &mut session.tracker.real_guest {
        real.set_name(&definition.name);
    }
    session.tracker.definition = Some(definition.clone());
    domains::save_for_migration(session.cluster)?;
    session.settle()?;

    guest::set_running(session, true)?;
    if session.dice.one_in(2) {
        guest::draw_transfer(session)?;
        session.run(Kind::Move)?;
    } else {
        let primary = session.primary();
        session.crash(primary);
        session.settle_placement(peer(primary))?;
        session.cluster.boot(primary)?;
        session.settle()?;
    }
    let live = domains::live(session.cluster, session.primary())?;
    same(
        "the running guest's transport",
        &live.transports,
        &definition.transports,
    )?;
    await_definition(session, &definition)
}

/// Makes the change, and updates the `definition` that must come of it.
fn apply(session: &mut Session<'_>, change: Change, definition: &mut Definition) -> Result<()> {
    let (primary, name) = (session.primary(), definition.name.clone());
    let host = |role| match role {
        Role::Primary => primary,
        Role::Secondary => peer(primary),
    };
    match change {
        Change::Power(power, role) => {
            let action = Action::new(host(role), &session.subject, Verb::Virsh(power));
            match role {
                Role::Primary => session.insist(&action)?,
                Role::Secondary => session.attempt(&action).map(drop)?,
            }
        }
        Change::Edit(role) => {
            let title = format!("edit {}", session.dice.unique());
            domains::set_title(session.cluster, host(role), &name, &title)?;
            if role == Role::Primary {
                definition.title = title;
            }
        }
        Change::Undefine(role) => {
            domains::virsh(session.cluster, host(role), &format!("undefine {name}"))?;
        }
        Change::Rename(role) => {
            let new = GUEST_NAMES[usize::from(name == GUEST_NAMES[0])];
            domains::virsh(
                session.cluster,
                host(role),
                &format!("domrename {name} {new}"),
            )?;
            // Under no name may it start there.
            let start = Action::new(peer(primary), &session.subject, Verb::Virsh(Power::Start));
            session.attempt(&start)?;
            if role == Role::Primary {
                new.clone_into(&mut definition.name);
            }
        }
        Change::Transport => {
            let other = Transport::ALL[usize::from(definition.transports == [Transport::ALL[0]])];
            // A fixed transport is switched back.
            for transport in [other].into_iter().chain(session.fixed_transport) {
                let line = format!("guest transport {name} {}", transport.name());
                commands::insist(session.cluster, primary, &line)?;
                definition.transports = vec![transport];
            }
            session.settle()?;
            guest::set_running(session, false)?;
        }
        Change::Restore => {
            let restore = session.prepare(Kind::Restore)?;
            guest::set_running(session, false)?;
            session.insist(&restore)?;
        }
        Change::Delete => {
            let restore = back_up(session)?;
            delete(session, &name)?;
            bring_back(session, restore, &name)?;
        }
    }
    Ok(())
}

/// Waits until each host has this definition and no other. Each advice of `status` is followed once.
fn await_definition(session: &Session<'_>, definition: &Definition) -> Result<()> {
    let mut followed = BTreeSet::new();
    eventually(TIMEOUT, || {
        let found = HOSTS.map(|host| domains::stored(session.cluster, host));
        let compared = same(
            "the definitions",
            found,
            HOSTS.map(|_| vec![definition.clone()]),
        );
        let advice = session.status().definition_advice();
        for (host, line) in advice.iter().filter(|_| compared.is_err()) {
            if followed.insert((*host, line.clone())) {
                commands::paste(session.cluster, *host, line)?;
            }
        }
        compared.and(ensure(
            advice.is_empty(),
            format!("`status` still advises {advice:?}"),
        ))
    })
}

/// Makes a backup that fits a new resource, and returns the verb that restores it.
fn back_up(session: &mut Session<'_>) -> Result<Verb> {
    (1..session.resource().volumes.len()).try_for_each(|_| session.run(Kind::VolumeDel))?;
    session.scribble()?;
    session.run(Kind::Backup)?;
    Ok(Verb::Restore {
        number: session.backups().pop().ok_or(unexpected("no backup"))?,
        content: session.resource().volumes.clone(),
    })
}

/// Nothing may go without the typed confirmation, and only the backups may stay with it.
fn delete(session: &mut Session<'_>, domain: &str) -> Result<()> {
    let (host, name) = (session.dice.below(2), session.subject.clone());
    // `volume del` leaves files to the administrator.
    let in_pool = |host| files::in_pool(session.cluster, host, &name);
    let mut foreign = [in_pool(host)?, in_pool(peer(host))?].concat();
    foreign.retain(|file| !file.starts_with(&format!("{name}.img")));
    for kind in [Kind::VolumeAdd, Kind::SnapshotCreate] {
        if session.dice.one_in(2) {
            session.run(kind)?;
        }
    }
    guest::set_running(session, false)?;
    let unconfirmed = format!("twinadm guest delete {domain} --yes");
    let refusal = commands::paste(session.cluster, host, &unconfirmed)?;
    session.settle()?;
    let confirmed = steps(&refusal, host, &format!("{unconfirmed}-lose")).pop();
    let confirmed = confirmed.ok_or(unexpected("`guest delete` names no confirmation"))?;
    let line = confirmed.command.trim_start_matches("twinadm ");
    let mut running = commands::begin_line(session.cluster, host, line)?;
    if session.dice.one_in(2) {
        let time = Duration::from_millis(session.dice.below(DELETION_MS_MAX) as u64);
        holds_within(time, || running.has_ended());
        running.crash();
    }
    let check_gone = || {
        HOSTS.into_iter().try_for_each(|host| {
            let mut left = files::in_pool(session.cluster, host, &name)?;
            left.retain(|file| !foreign.contains(file));
            let found = (left, domains::stored(session.cluster, host));
            same(
                &format!("the deleted guest on {}", NAMES[host]),
                found,
                (vec![], vec![]),
            )
        })
    };
    if !commands::end(session.cluster, running)?.0 {
        commands::retry(line, || {
            Ok(commands::attempt(session.cluster, host, line)? || check_gone().is_ok())
        })?;
    }
    check_gone()?;
    let snapshots = session.resource().snapshots.clone().into_keys();
    for verb in snapshots
        .map(|name| Verb::SnapshotRemove { name })
        .chain([Verb::Remove])
    {
        session.note(&[Action::new(host, &name, verb).ended(true)])?;
    }
    session.settle()
}

/// Restores a deleted guest under its old names. Its definition comes from the backup alone.
fn bring_back(session: &mut Session<'_>, restore: Verb, domain: &str) -> Result<()> {
    let (host, name) = (session.dice.below(2), session.subject.clone());
    if let Verb::Restore { content, .. } = &restore {
        let blocks = content[&0].image.blocks();
        session.insist(&Action::new(host, &name, Verb::Create { blocks }))?;
    }
    share(session.cluster, &name)?;
    session.insist(&Action::new(host, &name, restore))?;
    commands::insist(
        session.cluster,
        session.primary(),
        &format!("guest protect {domain}"),
    )?;
    set_migration(session.cluster, &name, true)?;
    manage(session.cluster, &name, domain)?;
    let mut guest = Guest::new(&name);
    guest.migrates = true;
    session.tracker.set_guest(guest);
    // The directory belongs to the deleted resource.
    session.worlds[0].directories.remove(&name);
    Ok(fs::remove_dir_all(backups::backup_dir(
        session.cluster,
        &name,
    ))?)
}
