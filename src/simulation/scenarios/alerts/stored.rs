//! Backups and certificates. The tests write what their controllers would.

use super::*;
use AlertKind::Backup;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::coverage::SlowBackups;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::trial::Trial;
use skep_base::types::workload::backup::{Attempt, BackupSettings, BackupState, Cause, Fault, Running};
use skep_base::types::workload::https::certificate::{Certificate, Order, OrderCause, OrderFailure, Source};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::loss::{LossKind, UnconfirmedLoss};

/// Backups are hourly, and both parts have a good copy.
fn saved() -> World {
    let mut world = swarm(1, &[pinned("db")]);
    put(&mut world, &BackupSettings { schedule: Some("0 * * * *".to_owned()), ..BackupSettings::default() });
    for part in [Part::swarm(), Part::of_claim("data")] {
        save(&mut world, part, |_, _| {});
    }
    world
}

fn save(world: &mut World, part: Part, change: impl FnOnce(&mut BackupState, &dyn Fn(Cause) -> Option<Attempt>)) {
    let now = Timestamp(world.wall_ms());
    let mut state =
        BackupState { part, last_good: Some(GoodCopy { time: now, ..GoodCopy::default() }), ..Default::default() };
    change(&mut state, &|cause| {
        Some(Attempt { ended: now, fault: Some(Fault::new(cause, "QUOTE")), ..Attempt::default() })
    });
    put(world, &state);
}

#[test]
fn a_failed_backup_or_check_is_an_alert_until_one_succeeds() {
    for (is_check, summary) in [(false, "the backup of volume data"), (true, "the check of the backups of volume data")]
    {
        let mut world = saved();
        save(&mut world, Part::of_claim("data"), |state, failed| match is_check {
            true => state.last_check = failed(Cause::Damaged),
            false => state.last_save = failed(Cause::DumpFailed),
        });
        check(&mut world, 4 * MINUTE, &[]);
        let alert = check(&mut world, 2 * MINUTE, &[(Backup, OPEN)]).remove(0);
        assert_eq!(alert.summary, format!("{summary} has failed"));
        assert!(alert.detail.contains("QUOTE") && !alert.hint.contains("QUOTE"), "{alert:?}");
        save(&mut world, Part::of_claim("data"), |_, _| {});
        check(&mut world, MINUTE, &[(Backup, ENDED)]);
    }
}

#[test]
fn a_volume_whose_slow_backups_have_made_it_daily_is_a_notice() {
    let mut world = saved();
    put(&mut world, &BackupSettings { is_hourly: true, ..BackupSettings::default() });
    let slow = Some(SlowBackups { count: 3, ..SlowBackups::default() });
    save(&mut world, Part::of_claim("data"), |state, _| state.slow = slow);
    let alert = check(&mut world, 6 * MINUTE, &[(Backup, OPEN)]).remove(0);
    assert_eq!(alert.summary, "volume data is backed up only daily, because its backups take over 10 minutes");
    assert_eq!(alert.impact, skep_base::types::finding::Impact::Notice);
    save(&mut world, Part::of_claim("data"), |_, _| {});
    assert!(!check(&mut world, MINUTE, &[(Backup, ENDED)])[0].is_moot);
}

#[test]
fn a_backup_without_a_trial_for_a_month_is_a_notice() {
    let mut world = saved();
    put(&mut world, &BackupSettings { trial_limit_bytes: Some(1), ..BackupSettings::default() });
    let skip_for = |world: &mut World, days: u64| {
        let ended = Timestamp(world.wall_ms() - days * 24 * 60 * MINUTE);
        let untried = Trial { reason: Some(Fault::new(Cause::DiskFull, "QUOTE")), ended, ..Trial::default() };
        save(world, Part::of_claim("data"), |state, _| state.trials.add(untried));
    };
    skip_for(&mut world, 29);
    check(&mut world, 6 * MINUTE, &[]);
    skip_for(&mut world, 30);
    let alert = check(&mut world, 6 * MINUTE, &[(Backup, OPEN)]).remove(0);
    assert_eq!(alert.summary, "the backup of data has had no complete trial for a month");
    assert_eq!(alert.impact, skep_base::types::finding::Impact::Notice);
}

#[test]
fn each_new_problem_is_sent_although_the_alert_about_old_backups_never_ends() {
    let mut world = saved();
    for (has_failed_check, escalations) in [(false, 0), (true, 1), (true, 1), (false, 1), (true, 2)] {
        save(&mut world, Part::of_claim("data"), |state, failed| {
            let retention_fault = Some(Fault::new(Cause::Locked, "QUOTE"));
            state.last_save = Some(Attempt { retention_fault, ..Attempt::default() });
            state.last_check = if has_failed_check { failed(Cause::TimedOut) } else { None };
        });
        let alert = check(&mut world, 7 * MINUTE, &[(Backup, OPEN)]).remove(0);
        assert_eq!((alert.summary.contains("the check"), alert.escalations), (has_failed_check, escalations));
        assert!(alert.summary.ends_with("are not removed"), "{alert:?}");
        world.change_leader(1000);
        world.run(5000);
    }
}

#[test]
fn a_repository_that_fails_all_backups_is_one_alert() {
    let mut world = saved();
    for part in [Part::swarm(), Part::of_claim("data")] {
        save(&mut world, part, |state, failed| state.last_save = failed(Cause::Unreachable));
    }
    check(&mut world, 3 * HOUR, &[(Backup, OPEN)]);
    remove::<BackupSettings>(&mut world, BackupSettings::KEY);
    assert!(check(&mut world, MINUTE, &[(Backup, ENDED)])[0].is_moot);
}

#[test]
fn an_interrupted_backup_is_an_alert_only_once_the_copy_is_overdue() {
    let mut world = saved();
    remove::<BackupState>(&mut world, Part::swarm().as_str());
    save(&mut world, Part::of_claim("data"), |state, failed| state.last_save = failed(Cause::Interrupted));
    check(&mut world, 70 * MINUTE, &[]);
    assert_eq!(check(&mut world, 70 * MINUTE, &[(Backup, OPEN)])[0].summary, "the backup of volume data is overdue");
}

#[test]
fn the_backup_of_the_swarm_is_not_overdue_while_it_waits_for_a_volume() {
    let mut world = saved();
    world.step_clock((9 * HOUR).cast_signed());
    let running = Some(Running { began: Timestamp(world.wall_ms()), ..Running::default() });
    save(&mut world, Part::of_claim("data"), |state, _| state.running = running);
    check(&mut world, 7 * MINUTE, &[]);
    save(&mut world, Part::of_claim("data"), |_, _| {});
    assert_eq!(check(&mut world, 7 * MINUTE, &[(Backup, OPEN)])[0].summary, "the backup of the swarm is overdue");
}

#[test]
fn a_job_that_hangs_excuses_an_overdue_copy_for_an_hour() {
    let mut world = saved();
    remove::<BackupState>(&mut world, Part::swarm().as_str());
    let running = Some(Running { began: Timestamp(world.wall_ms()), ..Running::default() });
    let last_good = Some(GoodCopy { time: Timestamp(world.wall_ms() - 9 * HOUR), ..GoodCopy::default() });
    save(&mut world, Part::of_claim("data"), |state, _| {
        state.running = running;
        state.last_good = last_good;
    });
    check(&mut world, 55 * MINUTE, &[]);
    check(&mut world, 75 * MINUTE, &[(Backup, OPEN)]);
}

/// Two hosts have routes.
fn routed() -> World {
    let mut world = sites::with_entry_nodes(1);
    for name in ["a", "b"] {
        world.create(&Spec::replicated(name, 1).label("skep.route", &format!("{name}.example.com:80")));
    }
    world
}

/// It is valid for 90 days.
pub(super) fn issue(world: &mut World, host: &str, source: Source, left_ms: u64) {
    let not_after = Timestamp(world.wall_ms() + left_ms);
    let name = host.to_owned();
    let hosts = vec![host.to_owned()];
    let not_before = Timestamp(not_after.0 - 90 * 24 * HOUR);
    put(world, &Certificate { name, hosts, source, not_before, not_after, ..Certificate::default() });
}

#[test]
fn a_certificate_that_is_not_issued_or_not_renewed_is_an_alert() {
    for (left_ms, summary) in [(None, "a.example.com has no certificate"), (Some(29 * 24 * HOUR), "its renewal fails")]
    {
        let mut world = routed();
        issue(&mut world, "b.example.com", Source::Acme, 80 * 24 * HOUR);
        if let Some(left_ms) = left_ms {
            issue(&mut world, "a.example.com", Source::Acme, left_ms);
        }
        check(&mut world, 10 * MINUTE, &[]);
        let failure = Some(OrderFailure { cause: OrderCause::NoAddress, detail: "QUOTE".to_owned(), at: Timestamp(0) });
        put(&mut world, &Order { host: "a.example.com".to_owned(), failure, ..Order::default() });
        let alert = check(&mut world, 6 * MINUTE, &[(AlertKind::Certificate, OPEN)]).remove(0);
        assert!(
            alert.summary.ends_with(summary) && alert.hint.contains("`skep cert retry a.example.com`"),
            "{alert:?}"
        );
        assert!(alert.detail.contains("QUOTE") && !alert.hint.contains("QUOTE"), "{alert:?}");
        issue(&mut world, "a.example.com", Source::Acme, 89 * 24 * HOUR);
        remove::<Order>(&mut world, "a.example.com");
        assert!(!check(&mut world, MINUTE, &[(AlertKind::Certificate, ENDED)])[0].is_moot);
    }
}

#[test]
fn an_own_certificate_that_nears_its_end_is_one_alert_for_all_its_hosts() {
    let mut world = routed();
    issue(&mut world, "*.example.com", Source::Own, 21 * 24 * HOUR + 30 * MINUTE);
    check(&mut world, 25 * MINUTE, &[]);
    check(&mut world, HOUR, &[(AlertKind::Certificate, OPEN)]);
    issue(&mut world, "*.example.com", Source::Own, 89 * 24 * HOUR);
    check(&mut world, MINUTE, &[(AlertKind::Certificate, ENDED)]);
}

#[test]
fn the_notice_of_a_shrunken_volume_ends_after_a_day_and_the_alert_of_older_data_once_it_is_accepted() {
    for (kind, after_a_day) in [(LossKind::Shrunk, ENDED), (LossKind::WentBack, OPEN)] {
        let mut world = swarm(1, &[pinned("db")]);
        let claim: Claim = records::get(&world.state(), "data").unwrap();
        let noticed_at = Timestamp(world.wall_ms() - 23 * HOUR);
        put(&mut world, &Claim { loss: Some(UnconfirmedLoss { kind, noticed_at, saved_at: None }), ..claim.clone() });
        check(&mut world, 6 * MINUTE, &[(Backup, OPEN)]);
        check(&mut world, 2 * HOUR, &[(Backup, after_a_day)]);
        put(&mut world, &claim);
        check(&mut world, MINUTE, &[(Backup, ENDED)]);
    }
}
