//! Whatever goes wrong in a backup or a restore, nothing stays frozen, nothing is lost, and the next run works.
//!
//! The volume is on `h2`, `h1` leads, and the commands run on `h3`. A slow link makes each step last for seconds.

use std::time::Instant;

use super::{await_rest, copies, create_movable_writer, enable, row};
use crate::frame::{Bucket, Containers, Host, IMAGE, Restic, Runtime, Swarm};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Daemon,
    Shim,
    /// With the helpers and restic.
    AllOfSkep,
    Leader,
    HangingBucket,
    FullDisk,
    /// The exclusive lock of a removal of old copies that was killed.
    OwnLock,
    /// That of a backup on a machine that is lost.
    ForeignLock,
}

#[test]
#[ignore = "slow"]
fn with_the_oldest_restic() {
    check(Restic::Oldest);
}

#[test]
#[ignore = "slow"]
fn with_the_newest_restic() {
    check(Restic::Newest);
}

#[test]
#[ignore = "slow"]
fn a_backup_that_a_move_cancels_leaves_no_lock_on_the_former_node() {
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    let [h1, h2, _] = &swarm.hosts;
    swarm.form("manager");
    let Some(bucket) = Bucket::start(&swarm.lan) else { return };
    create_movable_writer(h1, WRITER);
    enable(h1, &bucket, "--keep last=50");
    h1.skep("backup now").ok();
    await_rest(h1);

    // While the writer is frozen, a cancelled restic is killed at once, and cannot remove its lock.
    bucket.slow_down(h2, "8mbit");
    h1.spawn("command", "skep backup now data");
    let is_locked = bucket.is_locked("volume-data");
    h2.until(&format!("! {BEATS} && {is_locked}"));
    h1.skep("volume move --yes data h3").ok();
    h1.until(&format!("! {is_locked}"));
}

fn check(restic: Restic) -> Option<()> {
    let swarm = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3])?;
    let [h1, h2, h3] = &swarm.hosts;
    swarm.hosts.iter().try_for_each(|host| host.install_restic(restic))?;
    h2.sh("mkdir data; mount -t tmpfs -o size=700M,mode=700 tmpfs data").ok();
    swarm.form("manager");
    let bucket = Bucket::start(&swarm.lan)?;
    let flags = "-l skep.volumes=pin --mount src=data,dst=/data --constraint node.hostname==h2 --stop-signal KILL";
    let health = "--health-cmd true --health-interval 1s --health-timeout 2s --health-retries 2";
    h1.skep(&format!("service create -q --name db {flags} {health} {IMAGE} sh -c '{WRITER}'")).ok();
    enable(h3, &bucket, "--keep last=50");
    h3.skep("backup now").ok();
    bucket.slow_down(h2, "16mbit");
    let scene = Scene { h1, h2, h3, outside: &swarm.lan.outside, bucket };
    use Fault::*;
    for fault in [Daemon, Shim, AllOfSkep, Leader, FullDisk, OwnLock, ForeignLock, HangingBucket] {
        scene.cut_backup(fault);
        scene.cut_restore(fault);
    }
    h3.skep("backup check").ok();
    // The frame finds the cgroups of tasks by the data directory, which it cannot see here.
    h3.skep("service rm db").ok();
    h2.until("[ -z \"$(ls data/shim/tasks)\" ]");
    Some(())
}

struct Scene<'a> {
    h1: &'a Host,
    h2: &'a Host,
    h3: &'a Host,
    outside: &'a Host,
    bucket: Bucket<'a>,
}

impl Scene<'_> {
    fn cut_backup(&self, fault: Fault) {
        let Self { h2, h3, .. } = self;
        self.settle();
        let before = copies(h3, "data");
        let writer = h2.sh(WRITER_PID).ok();
        h2.sh(&format!("echo {fault:?} >{DATA}/saved")).ok();
        self.prepare(fault);
        h3.spawn("command", "skep backup now data");
        h2.until(&format!("! {BEATS}"));
        let arguments = h2.until("ps -eww -o args | grep '[r]estic.* backup'");
        assert!(!arguments.contains(Bucket::SECRET) && !arguments.contains("8333"), "{arguments}");
        let began = Instant::now();
        self.cause(fault);
        h2.until(BEATS);
        let frozen = began.elapsed();
        self.mend(fault);
        h3.until("[ ! -e /proc/$(cat command.pid) ]");
        println!("{fault:?} in a backup: thawed after {frozen:.1?}\n{}", self.said());

        h3.skep("backup now data").ok();
        assert!(
            copies(h3, "data").starts_with(&before)
                && row(h3, "data")["last_good"]["snapshot"] != **before.last().unwrap()
        );
        assert_eq!(h2.sh(WRITER_PID).ok(), writer, "the task was not replaced");
    }

    fn cut_restore(&self, fault: Fault) {
        let Self { h2, h3, .. } = self;
        self.settle();
        self.prepare(fault);
        let restore = format!("volume restore --yes --at {} data", copies(h3, "data").last().unwrap());
        h2.sh(&format!("echo newer >{DATA}/saved")).ok();
        h3.spawn("command", &format!("skep {restore}"));
        h2.until("pgrep -f '[r]estic.* restore'");
        if fault != Fault::FullDisk {
            h2.until("find data/volumes/.copies -path '*/new/*' -name _data | grep .");
        }
        let began = Instant::now();
        self.cause(fault);
        h3.sh_within(3 * h3.patience, "while [ -e /proc/$(cat command.pid) ]; do sleep 0.1; done").ok();
        println!("{fault:?} in a restore: ended after {:.1?}\n{}", began.elapsed(), self.said());
        self.mend(fault);
        h2.until(BEATS);
        let found = h2.sh(&format!("cat {DATA}/saved")).ok();
        // These need not stop a restore.
        assert!(found == "newer" || [Fault::Leader, Fault::OwnLock, Fault::ForeignLock].contains(&fault), "{found}");

        if found == "newer" {
            h3.skep(&restore).ok();
        }
        assert_eq!(h2.sh(&format!("cat {DATA}/saved")).ok(), format!("{fault:?}"));
        assert_eq!(h3.sh("skep volume export --replaced data | tar -xO ./saved").ok(), "newer");
        assert_eq!(h3.rows("volume ls --replaced").len(), 1, "nothing unfinished is left");
        h3.skep("volume rm --replaced --yes data").ok();
    }

    fn settle(&self) {
        self.h3.until("skep raft transfer h1");
        await_rest(self.h3);
        self.h2.until(BEATS);
    }

    fn prepare(&self, fault: Fault) {
        let is_locked = self.bucket.is_locked("volume-data");
        match fault {
            Fault::OwnLock => self.h2.until_eq(Some(0), || {
                self.h3.skep("backup now data").ok();
                let kill = format!(
                    "until pgrep -f '[r]estic.* forget'; do sleep 0.02; done
                    while pgrep -f '[r]estic.* forget' && ! {is_locked}; do :; done; pkill -9 -f '[r]estic.* forget'"
                );
                self.h2.write("kill", kill);
                self.h2.sh(&format!("sh -e kill; {is_locked}")).code
            }),
            Fault::ForeignLock => {
                let backup = "restic backup --stdin --limit-upload 10 </dev/urandom";
                let opening = self.bucket.opening("volume-data");
                self.outside
                    .sh(&format!("{opening}; {backup} & until {is_locked}; do sleep 0.1; done; kill -9 $!"))
                    .ok();
            }
            _ => {}
        }
    }

    fn cause(&self, fault: Fault) {
        match fault {
            Fault::Daemon => self.h2.kill("node", "KILL"),
            Fault::Shim => drop(self.h2.sh("kill -9 $(cat data/shim/lock)").ok()),
            Fault::AllOfSkep => {
                self.h2.sh("pids=$(pgrep '^(skep|restic)'); kill -STOP $pids || true; kill -9 $pids || true").ok();
                self.h2.until("flock --nonblock data/LOCK true");
                // As systemd would.
                self.h2.start_node("--containers builtin");
            }
            Fault::Leader => self.h1.kill("node", "KILL"),
            Fault::HangingBucket => self.bucket.signal("STOP"),
            Fault::FullDisk => drop(self.h2.sh(FILL).ok()),
            Fault::OwnLock | Fault::ForeignLock => {}
        }
    }

    fn mend(&self, fault: Fault) {
        match fault {
            Fault::Daemon => self.h2.start_node("--containers builtin"),
            Fault::Leader => self.h1.start_node("--containers builtin"),
            Fault::HangingBucket => self.bucket.signal("CONT"),
            Fault::FullDisk => drop(self.h2.sh("rm data/fill").ok()),
            Fault::Shim | Fault::AllOfSkep | Fault::OwnLock | Fault::ForeignLock => {}
        }
        self.h3.until("skep exec db.1 true");
    }

    /// The last lines of the command that was cut.
    fn said(&self) -> String {
        self.h3.sh("tail -n 3 command.log; : >command.log").ok()
    }
}

const DATA: &str = "data/volumes/data/_data";
/// Each pass has 6 MB to send. The beat needs no room on the disk.
const WRITER: &str = "while :; do touch /data/beat; sleep 0.05; done &
    while :; do dd if=/dev/urandom of=/data/churn bs=1M count=6 conv=notrunc 2>/dev/null; sleep 1; done & exec sleep 100000";
/// The manager gives up its reserve meanwhile.
const FILL: &str = "pkill -STOP -x restic; for n in $(seq 10); do cat /dev/zero >>data/fill || sleep 0.1; done
    pkill -CONT -x restic";
const WRITER_PID: &str = "pgrep -xf 'sleep 100000'";
const BEATS: &str = "{ touch /run/mark; sleep 0.7; [ data/volumes/data/_data/beat -nt /run/mark ]; }";
