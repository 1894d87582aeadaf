//! The pure parts, and one race that needs a wrapper around restic. `backup::tests` runs whole jobs.

use std::collections::BTreeMap;
use std::io;
use std::process::Command;

use super::locks::{Lock, may_unlock};
use super::{Restic, SnapshotOptions, contents, faults, program, render};
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::Cause;
use skep_base::types::workload::backup::order::Access;
use skep_base::types::workload::backup::repository::{Location, Part};

fn location(address: &str, variables: &[(&str, &str)]) -> Location {
    let environment = variables.iter().map(|(name, value)| ((*name).to_owned(), Sensitive(value.as_bytes().to_vec())));
    let address = Sensitive(address.as_bytes().to_vec());
    let shown = "SHOWN".to_owned();
    Location { address, shown, environment: environment.collect(), ..Location::default() }
}

#[test]
fn a_part_lies_one_level_below_every_kind_of_address() {
    let check = |address| render::address(&location(address, &[]), &Part::swarm()).unwrap_or_else(|it| it.message);
    for (address, expected) in [
        ("/srv/a:b", "/srv/a:b/swarm"),
        ("local:/srv/", "local:/srv/swarm"),
        ("s3:host/bucket", "s3:host/bucket/swarm"),
        ("s3:https://host:9000/bucket/prefix/", "s3:https://host:9000/bucket/prefix/swarm"),
        ("rest:https://u:p@host:8000", "rest:https://u:p@host:8000/swarm/"),
        ("rest:http://host/a/", "rest:http://host/a/swarm/"),
        ("sftp:u@host:/srv", "sftp:u@host:/srv/swarm"),
        ("sftp:u@host:", "sftp:u@host:swarm"),
        ("sftp://u@host:23", "sftp://u@host:23/swarm"),
        ("sftp://u@host:23//", "sftp://u@host:23//swarm"),
        ("b2:bucket", "b2:bucket:swarm"),
        ("b2:bucket:a", "b2:bucket:a/swarm"),
        ("azure:container:/", "azure:container:/swarm"),
        ("gs:bucket", "gs:bucket:/swarm"),
        ("swift:container:", "swift:container:/swarm"),
        ("rclone:remote:", "rclone:remote:swarm"),
        ("rclone:remote:a", "rclone:remote:a/swarm"),
        ("s3:https://host/", "the address SHOWN names no bucket"),
        ("rest:https://u:p/w@host", "the address SHOWN has a slash in its password; write it as %2F"),
        ("rest:https://host:80/u@x", "rest:https://host:80/u@x/swarm/"),
        ("backups", "the address SHOWN is no absolute path"),
        ("ftp:host", "the address SHOWN is of no kind that restic knows"),
    ] {
        assert_eq!(check(address), expected);
    }
}

#[test]
fn the_users_variables_replace_the_defaults_but_not_the_repository_or_its_password() {
    let given = [
        ("GOGC", "9"),
        ("RESTIC_HOST", "web1"),
        ("RESTIC_PASSWORD_FILE", "/x"),
        ("RESTIC_REST_USERNAME", "u"),
        ("RESTIC_REST_PASSWORD", "p@/"),
    ];
    let machine = BTreeMap::from(render::go_settings(300 << 20, 16).map(|(name, value)| (name.to_owned(), value)));
    let password = Sensitive(b"derived".to_vec());
    let all = render::environment(&location("rest:http://host", &given), &Part::probe(), &password, machine).unwrap();
    assert_eq!([&all["GOGC"], &all["GOMAXPROCS"], &all["RESTIC_PASSWORD"]], ["9", "2", "derived"]);
    assert_eq!(all["RESTIC_REPOSITORY"], "rest:http://u:p%40%2F@host/probe/");
    assert!(!all.contains_key("RESTIC_PASSWORD_FILE") && !all.contains_key("RESTIC_HOST"));
}

#[test]
fn only_a_backend_that_says_so_has_no_repository() {
    let check = |why: &str| {
        let errors =
            format!("Fatal: unable to open config file: {why}\nIs there a repository at the following location?\n/x");
        faults::cause(Some(1), &errors)
    };
    for why in [
        "stat /x/config: no such file or directory",
        "Stat: The specified key does not exist.",
        "<config/> does not exist",
        "blob.GetProperties: HEAD https://h/config\n---\nRESPONSE 404\nERROR CODE: BlobNotFound",
    ] {
        assert_eq!(check(why), Cause::NoRepository, "{why}");
    }
    for why in [
        "Stat: Access Denied.",
        "Stat: The AWS Access Key Id you provided does not exist in our records.",
        "Head \"http://h/config\": dial unix /run/rest: connect: no such file or directory",
        "unexpected HTTP response (502): 502 Bad Gateway",
    ] {
        assert_eq!(check(why), Cause::Unreachable, "{why}");
    }
}

#[test]
fn retries_end_early_only_when_they_cannot_succeed() {
    let retry = |request: &str, why: &str| format!("{request} returned error, retrying after 1s: {why}\n");
    let bucket = retry("Stat(<config/0000000000>)", "Stat: The specified bucket does not exist");
    assert!(faults::is_hopeless(&bucket) && faults::cause(Some(130), &bucket) == Cause::NoRepository);
    assert!(faults::is_hopeless(&retry(
        "Remove(<snapshot/1>)",
        "blob not removed, server response: 403 Forbidden (403)"
    )));
    assert!(
        faults::is_hopeless("pack 1f: does not exist")
            && faults::cause(None, "pack 1f: does not exist") == Cause::Damaged
    );
    let refused = retry("Stat(<config/0000000000>)", "connection refused");
    assert!(!faults::is_hopeless(&refused) && faults::is_hopeless(&refused.repeat(4)));
    assert!(!faults::is_hopeless(&retry("Save(<data/1>)", "503").repeat(20)));
}

#[test]
fn a_fault_quotes_no_credentials() {
    let location = location("rest:https://user:hunter2@host/", &[("AZURE_ACCOUNT_KEY", "c2VjcmV0"), ("N", "1")]);
    let errors = "Fatal: 1 Head \"https://user:***@host/config?sig=abc\": bad key c2VjcmV0\x1b\nat rest:https://user:hunter2@host/swarm/";
    let message = faults::explain(Cause::Other, errors, &location, &Part::swarm()).message;
    let said = "1 Head \"https://host/config\": bad key *** ; at SHOWN/swarm/";
    assert_eq!(message, format!("restic has failed on the repository swarm at SHOWN: {said}"));
}

#[test]
fn a_file_that_was_deleted_meanwhile_is_told_from_one_that_cannot_be_read() {
    let error = |error: &str| format!("{{\"message_type\":\"error\",\"error\":{error},\"item\":\"/v/a\"}}\n");
    let old = error(r#"{"Op":"lstat","Err":2}"#);
    let new = error(r#"{"message":"lstat a: no such file or directory"}"#);
    assert!(
        faults::has_only_vanished(&(old.clone() + &new), |_| false)
            && faults::has_only_vanished(&error("{}"), |_| true)
    );
    assert!(
        !faults::has_only_vanished(&(old + &error(r#"{"Err":5}"#)), |_| false)
            && !faults::has_only_vanished("", |_| true)
    );
}

#[test]
fn locks_are_cleared_only_if_no_process_is_signalled_and_no_living_lock_goes() {
    let now_ms = contents::time_ms("2026-01-01T12:00:00Z").unwrap();
    let check = |locks: &[(&str, &str, u32)]| {
        let lock = |(time, hostname, pid): &(&str, &str, u32)| Lock {
            time: format!("2026-01-01T{time}:00.123456789+01:00"),
            hostname: (*hostname).to_owned(),
            pid: *pid,
        };
        may_unlock(&locks.iter().map(lock).collect::<Vec<_>>(), "here", now_ms, |pid| pid == 7)
    };
    let own = ("12:50", "here", 7);
    let namesake = ("12:50", "here", 8);
    let foreign = ("12:50", "b", 7);
    let old = ("12:20", "here", 8);
    assert!(check(&[own]) && check(&[old]) && check(&[own, foreign]));
    assert!(!check(&[foreign]) && !check(&[namesake]) && !check(&[own, namesake]) && !check(&[old, namesake]));
}

#[test]
#[ignore = "slow: restic derives a key in each run"]
fn a_cancelled_job_removes_its_lock_although_another_lock_vanishes_after_the_listing() {
    if program::installed().is_err() {
        skep_base::sys::testing::skipped("restic");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().display();
    let access = Access {
        location: location(&root.to_string(), &[]),
        passwords: BTreeMap::from([(Part::swarm(), Sensitive(b"password".to_vec()))]),
        ..Access::default()
    };
    let locks_dir = dir.path().join("swarm/locks");
    let count_locks = move || {
        let entries = locks_dir.read_dir().into_iter().flatten().flatten();
        entries.filter(|entry| contents::is_id(&entry.file_name().to_string_lossy())).count()
    };
    let count_locks_for_job = count_locks.clone();
    let is_cancelled = move || count_locks_for_job() > 0;
    let mut restic = Restic::new(&access, Some(&dir.path().join("work")), is_cancelled).unwrap();

    // The job is cancelled as soon as restic has its lock. An urgent restic is then killed, and leaves the lock behind.
    let repository = restic.repository(&Part::swarm()).unwrap();
    repository.create().unwrap();
    let urgent = SnapshotOptions { is_urgent: true, ..SnapshotOptions::default() };
    let fault = repository.backup_from("dump", io::repeat(1), &urgent, &mut |_, _| {}).unwrap_err();
    assert_eq!((fault.cause, count_locks()), (Cause::Interrupted, 1));

    // The wrapper adds a lock that does not exist to the first listing. A shell writes the wrapper, because a file
    // cannot be executed while the child of another test has inherited a descriptor that writes to it.
    let vanished_id = "ab".repeat(32);
    let real_restic = restic.program.display();
    let script = format!(
        "#!/bin/sh
case $* in *'list locks'*) mkdir '{root}/listed' 2>/dev/null && echo {vanished_id} ;; esac
exec '{real_restic}' \"$@\""
    );
    restic.program = dir.path().join("wrapper");
    let write_script = r#"printf '%s\n' "$0" >"$1" && chmod +x "$1""#;
    assert!(Command::new("sh").args(["-c", write_script, &script]).arg(&restic.program).status().unwrap().success());

    restic.unlock_after_cancellation();
    assert!(dir.path().join("listed").exists());
    assert_eq!(count_locks(), 0);
}

#[test]
fn a_restic_before_0_14_is_refused() {
    assert_eq!(program::accept("restic 0.18.1-dev (compiled manually) compiled with go1.25"), Ok([0, 18, 1]));
    let fault = program::accept("restic 0.12.1 compiled with go1.18.1 on linux/amd64").unwrap_err();
    assert_eq!((fault.cause, &*fault.message), (Cause::NoRestic, "restic 0.12.1 is too old"));
    assert!(program::accept("").is_err());
}
