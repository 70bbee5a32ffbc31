use super::*;

fn outcome(verb: Verb, succeeded: bool) -> Outcome {
    let action = Action {
        host: 0,
        resource: "r".into(),
        verb,
    };
    Outcome { action, succeeded }
}

fn write(volume: u64, stamp: Stamp) -> Verb {
    Verb::Write {
        volume,
        blocks: vec![(0, stamp), (1, stamp)],
    }
}

fn after<const N: usize>(world: World, verbs: [Verb; N]) -> World {
    let step = |world: World, verb| world.after(&outcome(verb, true).action, true).unwrap();
    verbs.into_iter().fold(world, step)
}

fn written() -> World {
    after(World::default(), [Verb::Create { blocks: 2 }, write(0, 1)])
}

fn restore_of(world: &World) -> Verb {
    Verb::Restore {
        number: 1,
        content: world.resources["r"].volumes.clone(),
    }
}

#[test]
fn a_repeated_create_keeps_the_data_and_one_of_another_size_fails() {
    let again = |blocks| written().after(&outcome(Verb::Create { blocks }, true).action, true);
    assert_eq!([again(2), again(3)], [Some(written()), None]);
}

#[test]
fn only_a_resource_that_may_not_exist_yet_may_be_served_empty() {
    let accepts = |worlds: &[World], blocks: [_; 2]| {
        check_served(worlds, "r", 0, &Image(blocks.into())).is_ok()
    };
    let either = [World::default(), written()];
    assert!(accepts(&either, [0, 0]));
    assert!(!accepts(&either, [1, 0]));
    assert!(!accepts(&[written()], [0, 0]));
}

#[test]
fn a_failed_restore_may_serve_the_old_or_the_new_data_but_no_mixture() {
    let worlds = [after(written(), [write(0, 2)])];
    let accepted = |succeeded| {
        let worlds = successors(&worlds, &[outcome(restore_of(&written()), succeeded)]);
        [[1, 1], [2, 2], [1, 2]].map(|it| check_served(&worlds, "r", 0, &Image(it.into())).is_ok())
    };
    assert_eq!(accepted(false), [true, true, false]);
    assert_eq!(accepted(true), [true, false, false]);
}

#[test]
fn a_restore_zeroes_new_space_and_spares_a_new_volume_with_an_old_number() {
    let add = |identity| Verb::VolumeAdd {
        volume: 1,
        blocks: 2,
        identity,
    };
    let old = after(written(), [add(1)]);
    let (grow, restore) = (
        Verb::Resize {
            volume: 0,
            blocks: 3,
        },
        restore_of(&old),
    );
    let tail = Verb::Write {
        volume: 0,
        blocks: vec![(2, 4)],
    };
    let world = after(
        old,
        [
            Verb::VolumeDel { volume: 1 },
            add(2),
            write(1, 5),
            grow,
            tail,
            restore,
        ],
    );
    let images = world.resources["r"]
        .volumes
        .values()
        .map(|it| it.image.0.clone());
    assert_eq!(Vec::from_iter(images), [vec![1, 1, 0], vec![5, 5]]);
}

#[test]
fn a_snapshot_and_the_removal_of_its_resource_cannot_both_succeed() {
    let verbs = [Verb::SnapshotCreate { name: "s".into() }, Verb::Remove];
    assert_eq!(
        successors(&[written()], &verbs.map(|it| outcome(it, true))),
        []
    );
}

/// A directory in which these backups of [`written`] verify.
fn good_backups(numbers: &[u64]) -> Observation {
    let good = numbers
        .iter()
        .map(|&it| (it, [(0, Image(vec![1, 1]))].into()))
        .collect();
    let is_damaged = false;
    Observation {
        directories: [("r".into(), SeenBackups { good, is_damaged })].into(),
        ..Observation::default()
    }
}

fn backup(keep: Option<usize>) -> Verb {
    Verb::Backup { full: false, keep }
}

#[test]
fn a_backup_after_a_damage_displaces_an_older_one_only_if_it_is_good() {
    let mut world = after(written(), [backup(None), backup(None)]);
    let directory = world.directories.get_mut("r").unwrap();
    (directory.backups.iter_mut().zip(1..)).for_each(|(it, number)| it.number = Some(number));
    directory.note_damage(&[2]);
    let worlds = successors(&[world], &[outcome(backup(Some(1)), true)]);
    let worlds = Vec::from_iter(worlds.into_iter().map(|it| after(it, [Verb::Remove])));
    let accepts = |good| {
        worlds
            .iter()
            .any(|it| it.confirmed(&good_backups(good)).is_ok())
    };
    let accepted = [&[2, 3][..], &[3], &[2], &[1], &[]].map(accepts);
    assert_eq!(accepted, [true, true, true, false, false]);
}

#[test]
fn a_prune_must_keep_the_last_good_backup() {
    let (seen, backup) = (good_backups, || backup(None));
    let world = after(written(), [backup(), backup(), backup(), Verb::Remove]);
    assert!(world.confirmed(&seen(&[1, 2])).is_err());
    let mut world = world.confirmed(&seen(&[1, 2, 3])).unwrap();
    world.directories.get_mut("r").unwrap().note_damage(&[1, 2]);
    let world = after(world, [Verb::Prune { keep: 1 }]);
    let accepted = [&[1, 2][..], &[2], &[1], &[]].map(|it| world.confirmed(&seen(it)).is_ok());
    assert_eq!(accepted, [true, true, false, false]);
}

#[test]
fn one_host_may_miss_a_snapshot_but_not_both() {
    let action = outcome(Verb::SnapshotCreate { name: "s".into() }, true).action;
    let world = written()
        .after(&action, true)
        .unwrap()
        .missed_by(1, &action)
        .unwrap();
    assert_eq!(world.resources["r"].snapshots["s"].required, [true, false]);
    assert_eq!(world.missed_by(0, &action), None);
}
