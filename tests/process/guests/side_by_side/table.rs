//! What administrators do and suffer, after the manuals of virsh, virt-manager, QEMU's tools and libguestfs.
//!
//! A row says what happens, and which way is left if twinblk refuses it. [`super::judge`] decides what is right.

use super::judge::Harm;
use super::row::{Row, does, suffers};
use super::site::Site;
use super::twin::Kind;

/// The slowest rows come first, so that the others run beside them.
pub(super) fn rows() -> Vec<Row> {
    [
        host_maintenance(),
        failures(),
        protecting(),
        life_cycle(),
        definitions(),
        images(),
        copies(),
    ]
    .concat()
}

#[rustfmt::skip]
fn host_maintenance() -> Vec<Row> {
    vec![
        does("a guest takes 70 s to shut down for its host's maintenance",
             "be_slow_for 70; virsh shutdown $GUEST; wait; await is 'shut off'; rebooting virsh start $GUEST")
            .if_protected("be_slow_for 70; twinadm move $RES kvm-b --restart"),
        does("a host is emptied, and the guest keeps running", "")
            .given("prepare_migration")
            .if_protected("twinadm move $RES kvm-b"),
        does("a host is emptied while the guest is off", "")
            .given("switch_off")
            .if_protected("twinadm move $RES kvm-b"),
        does("a host is emptied while the guest has a local share", "switch_off; rebooting virsh start $GUEST")
            .given("add_local_share; switch_off; rebooting virsh start $GUEST")
            .if_protected("twinadm move $RES kvm-b")
            .or_else("twinadm set $RES.guest.allow-unreplicated $IMAGES/$GUEST.local; twinadm move $RES kvm-b")
            .at_the_price_of(&[Harm::ForeignStorage]),
        does("virsh migrate --live --copy-storage-all",
             "virsh migrate --live --copy-storage-all --xml $WORK/target.xml --listen-address 127.0.0.1 $GUEST $PEER tcp://127.0.0.1")
            .given("prepare_migration")
            .or_as_advised("twinadm move"),
    ]
}

#[rustfmt::skip]
fn failures() -> Vec<Row> {
    vec![
        suffers("Linux, protected while it ran, writes through kill -9 of the daemon", Site::daemon_is_killed)
            .on(Kind::Linux),
        suffers("the host loses power", Site::host_loses_power)
            .recovers(),
        suffers("the host loses power after the guest's user has shut it down", Site::host_loses_power)
            .given("switch_off; peer_knows_it_is_off"),
        suffers("the host loses power while the guest has a local disk", Site::host_loses_power)
            .given("add_local_disk")
            .then("revive").or_as_advised("twinadm move").for_good(),
        suffers("the host loses power while the guest's memory is saved", Site::host_loses_power)
            .given("virsh managedsave $GUEST")
            .then("virsh start $GUEST").or_else("twinadm move $RES kvm-a; twinadm start $GUEST"),
        suffers("the host loses power before a backup script has committed its external snapshot", Site::host_with_an_overlay_loses_power)
            .given("take_external_snapshot; press KEY_6; sleep 1; peer_soon_knows_of_the_snapshot")
            .then("revive").or_else("twinadm move $RES kvm-a; virsh start $GUEST").for_good(),
        suffers("the other machines fail in turn", Site::other_machines_fail_in_turn),
        suffers("the daemon is killed while the guest is paused", Site::daemon_is_killed)
            .given("virsh suspend $GUEST"),
        suffers("the daemon is killed while the guest is off", Site::daemon_is_killed)
            .given("switch_off"),
        suffers("the daemons are upgraded", Site::daemon_is_upgraded),
        suffers("libvirt is restarted", Site::libvirt_restarts),
        does("the OOM killer ends QEMU", "kill -9 $(cat $SITE/libvirt-0/run/libvirt/qemu/$GUEST.pid); sleep 1")
            .recovers(),
        does("the guest's kernel panics, and libvirt restarts it", "rebooting panic"),
    ]
}

/// `protect` does nothing to the plain guest.
#[rustfmt::skip]
fn protecting() -> Vec<Row> {
    vec![
        does("a guest is protected while it runs", "protect").unprotected(),
        does("a guest is protected while it is paused", "protect").unprotected()
            .given("virsh suspend $GUEST"),
        does("a guest is protected while it is off", "protect").unprotected()
            .given("switch_off"),
        does("a guest with an encrypted disk is protected with --yes", "protect --yes").unprotected()
            .given("add_encrypted_disk")
            .or_else("protect --yes --yes-decrypt").at_the_price_of(&[Harm::Decrypted]),
        does("the template of a linked clone is protected", "protect").unprotected()
            .given("switch_off; define_linked_clone $IMAGE qcow2")
            .or_else("qemu-img rebase -b '' $IMAGES/$GUEST-child.qcow2; protect")
            .so_that("linked_clone_works"),
        does("a guest with a snapshot of libvirt is protected", "protect").unprotected()
            .given("virsh snapshot-create-as $GUEST old")
            .or_else("virsh snapshot-delete $GUEST old; protect"),
        does("a guest is no longer protected", "")
            .if_protected("twinadm guest release $GUEST --to $IMAGES").for_good(),
    ]
}

#[rustfmt::skip]
fn life_cycle() -> Vec<Row> {
    vec![
        does("virsh shutdown", "switch_off"),
        does("virsh start", "rebooting virsh start $GUEST")
            .given("switch_off"),
        does("virsh start --paused", "virsh start $GUEST --paused")
            .given("switch_off"),
        does("virsh start of a guest that runs", "virsh start $GUEST")
            .in_vain("already active"),
        does("virsh start on the other host", "virsh -c $PEER start $GUEST")
            .in_vain("failed to get domain"),
        does("virsh reboot", "rebooting virsh reboot $GUEST"),
        does("virsh reset", "rebooting virsh reset $GUEST"),
        does("virsh destroy", "virsh destroy $GUEST"),
        does("virsh suspend", "virsh suspend $GUEST"),
        does("the guest suspends itself to RAM", "fall_asleep"),
        does("virsh managedsave, then start", "virsh managedsave $GUEST; virsh start $GUEST")
            .in_sample(),
        does("virsh managedsave, then the usual start", "virsh managedsave $GUEST; virsh start $GUEST")
            .if_protected("virsh managedsave $GUEST; twinadm start $GUEST"),
        does("the disk is changed while the memory is saved", "virsh start $GUEST")
            .given("virsh managedsave $GUEST; qemu-io -f $FORMAT -c 'write -P 6 2M 4k' \"$(disk)\"")
            .or_else("virsh managedsave-remove $GUEST; rebooting virsh start $GUEST")
            .at_the_price_of(&[Harm::Killed, Harm::Booted]),
        does("virsh managedsave-remove", "virsh managedsave $GUEST; virsh managedsave-remove $GUEST; rebooting virsh start $GUEST"),
        does("virsh save, then restore", "virsh save $GUEST $WORK/memory; virsh restore $WORK/memory"),
        does("virsh dump", "virsh dump $GUEST $WORK/core --memory-only"),
    ]
}

#[rustfmt::skip]
fn definitions() -> Vec<Row> {
    vec![
        does("virsh autostart", "virsh autostart $GUEST")
            .so_that("virsh autostart $GUEST --disable"),
        does("virsh desc", "virsh desc $GUEST --live --config --title Accounting")
            .so_that("peer_definition_has Accounting"),
        does("virt-manager: more memory", "virt-xml $GUEST --edit --memory 32,maxmemory=32; switch_off; rebooting virsh start $GUEST")
            .so_that("says 32768 virsh dominfo $GUEST; peer_definition_has 32768"),
        does("virt-manager: another cache mode", "virt-xml $GUEST --edit target=vda --disk cache=none; switch_off; rebooting virsh start $GUEST")
            .so_that("says \"cache='none'\" virsh dumpxml $GUEST"),
        does("virsh blkdeviotune", "virsh blkdeviotune $GUEST vda --total-iops-sec 500 --live")
            .so_that("says 500 virsh blkdeviotune $GUEST vda"),
        does("virsh change-media", "new_image $WORK/cd.iso; virsh change-media $GUEST hdc $WORK/cd.iso --insert --live")
            .so_that("says cd.iso virsh domblklist $GUEST; virsh change-media $GUEST hdc --eject --live"),
        does("virsh attach-interface", "echo \"<interface type='user'><model type='virtio'/><rom enabled='no'/></interface>\" > $WORK/card.xml; \
                                        virsh attach-device $GUEST $WORK/card.xml --persistent")
            .so_that("peer_definition_has '<interface'"),
        does("virsh attach-disk", "new_image $IMAGES/$GUEST.more; virsh attach-disk $GUEST $IMAGES/$GUEST.more vdb --persistent; protect")
            .so_that("has_capacity vdb 1048576").for_good(),
        does("virsh blockresize", "virsh blockresize $GUEST vda 8M")
            .or_else("twinadm resize $RES --size 8MiB --extend")
            .so_that("has_capacity vda 8388608").for_good(),
        does("virsh undefine, then define from a dump", "virsh dumpxml $GUEST > $WORK/dump.xml; virsh undefine $GUEST; virsh define $WORK/dump.xml")
            .given("switch_off"),
        does("virsh domrename, and back", "virsh domrename $GUEST $GUEST-new; virsh domrename $GUEST-new $GUEST")
            .given("switch_off"),
        does("a copy of the definition is started beside the guest", "virsh start $GUEST-twin")
            .in_vain("lock")
            .given("define_other $GUEST-twin \"$(virsh dumpxml $GUEST --xpath '//disk[1]')\"")
            .so_that("virsh undefine $GUEST-twin"),
    ]
}

/// libguestfs needs a kernel of the host for its appliance. So its rows run the commands of QEMU by which it opens a disk.
#[rustfmt::skip]
fn images() -> Vec<Row> {
    vec![
        does("qemu-io writes to the image", "qemu-io -f $FORMAT -c \"$SCRIBBLE\" $DATA")
            .in_vain("lock").in_sample(),
        does("qemu-img convert overwrites the image on the other host", "qemu-img convert -n -O $FORMAT $WORK/blank $PEER_DATA")
            .in_vain("lock")
            .given("truncate -s 4M $WORK/blank"),
        does("qemu-img convert copies the image of a guest that runs", "qemu-img convert $DATA $COPY")
            .in_vain("lock"),
        does("qemu-img create reuses the image's name", "qemu-img create -f $FORMAT $DATA 4M")
            .in_vain("lock"),
        does("qemu-img resize shrinks the image", "qemu-img resize -f $FORMAT --shrink $DATA 1M")
            .in_vain("lock"),
        does("virt-install gives the image to another guest", "virsh start $GUEST-thief")
            .in_vain("lock")
            .given("define_other $GUEST-thief \"<disk type='file'><driver type='$FORMAT'/><source file='$DATA'/><target dev='vda'/></disk>\"")
            .so_that("virsh undefine $GUEST-thief"),
        does("guestfish --rw -d opens the disk of a guest that runs", "scribble")
            .in_vain("lock"),
        does("virt-sparsify --in-place trims the image of a guest that runs", "qemu-io -f $FORMAT -d unmap -c 'discard 3M 1M' $DATA")
            .in_vain("lock"),
        does("another guest's QEMU reads the disk", "as_other_qemu qemu-io -r -U -f $FORMAT -c 'read 3M 4k' \"$(disk)\"")
            .in_vain("Permission denied").in_sample(),
        does("another guest's QEMU reads the disk of a guest that is off", "as_other_qemu qemu-io -r -f $FORMAT -c 'read 3M 4k' \"$(disk)\"")
            .in_vain("Permission denied")
            .given("switch_off"),
        does("another guest's QEMU tries to read during protect, a migration and a restart", "beside_other_qemu sleep 1").unprotected()
            .if_protected("beside_other_qemu eval 'protect && twinadm reexec && prepare_migration && twinadm move $RES kvm-b'"),
        does("qemu-io writes to a replica that is down", "")
            .if_protected("twinadm --node kvm-b down $RES; qemu-io -f raw -c \"$SCRIBBLE\" $PEER_DATA; \
                           twinadm --node kvm-b up $RES; twinadm wait-sync $RES"),
        does("virt-cat -d reads from a guest that runs", "qemu-img create -q -f qcow2 -u -b \"$(disk)\" -F $FORMAT $WORK/overlay 4M; \
                                                          qemu-img convert -U $WORK/overlay $COPY"),
        does("virt-customize -d changes a guest that is off", "qemu-io -f $FORMAT -c 'write -P 7 2M 4k' \"$(disk)\"")
            .given("switch_off")
            .so_that("qemu-io -r -f $FORMAT -c 'read -P 7 2M 4k' \"$(disk)\""),
        does("virt-customize -a changes the image of a guest that is off", "qemu-io -f $FORMAT -c 'write -P 8 2M 4k' $DATA")
            .given("switch_off")
            .or_else("qemu-io -f $FORMAT -c 'write -P 8 2M 4k' \"$(disk)\"")
            .so_that("qemu-io -r -f $FORMAT -c 'read -P 8 2M 4k' \"$(disk)\"; cmp -n 4096 -i 2M $DATA $PEER_DATA"),
    ]
}

#[rustfmt::skip]
fn copies() -> Vec<Row> {
    vec![
        does("the nightly job copies the image", "cp $IMAGE $COPY")
            .or_else("copy_from_backup").in_sample(),
        does("a backup goes to a directory that all users can enter", "cp -p $IMAGE $IMAGES/$GUEST.backups")
            .given("mkdir $IMAGES/$GUEST.backups")
            .or_else("back_up_to $IMAGES/$GUEST.backups/nightly")
            .so_that("[ -z \"$(find $IMAGES/$GUEST.backups -mindepth 1 -perm /077)\" ]"),
        does("virsh backup-begin", "echo \"<domainbackup><disks><disk name='vda' type='file'><target file='$COPY'/></disk></disks></domainbackup>\" > $WORK/job.xml; \
                                    virsh backup-begin $GUEST $WORK/job.xml; await says None virsh domjobinfo $GUEST")
            .or_else("copy_from_backup"),
        does("virsh blockcopy", "virsh blockcopy $GUEST vda $COPY --transient-job --wait --finish")
            .or_else("copy_from_backup"),
        does("virsh checkpoint-create-as", "virsh checkpoint-create-as $GUEST monday; virsh checkpoint-delete $GUEST monday")
            .or_else("copy_from_backup"),
        does("a script takes an external snapshot, copies the base, and commits",
             "base=$(disk); take_external_snapshot; \
              qemu-img convert -U \"$base\" $COPY; virsh blockcommit $GUEST vda --active --pivot; rm $WORK/top")
            .or_else("copy_from_backup").for_good(),
        does("virt-manager: a snapshot of a guest that runs", "virsh snapshot-create-as $GUEST running")
            .or_else("twinadm snapshot create $RES running").for_good(),
        does("virsh snapshot-revert undoes a bad change", "virsh snapshot-create-as $GUEST good; scribble; virsh snapshot-revert $GUEST good")
            .given("switch_off")
            .or_else("twinadm snapshot create $RES good; scribble; twinadm snapshot rollback $RES good --yes-lose=$RES").for_good(),
        does("virt-clone", "virt-clone --original $GUEST --name $GUEST-clone --file $WORK/clone; cp $WORK/clone $COPY")
            .given("switch_off")
            .or_else("twinadm snapshot create $RES gold; twinadm snapshot clone $RES gold $RES-clone; \
                      qemu-img convert \"nbd+unix:///$RES-clone?socket=$RUN/nbd/$RES-clone.sock\" $COPY").for_good(),
    ]
}
