//! skep under a real systemd, on guests that come with Docker.
//!
//! A check is a function of `checks.sh`, which runs in the guest. This file orders the checks, and does what only the outside can:
//! boots, reboots and power cuts. Nothing asserts a duration, because emulated guests are slow.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::{NamedTempFile, TempPath};

use super::released_binary;
use crate::embedding::appliance;
use crate::frame::{Guest, binary};
use crate::upgrade::NEW_LEVEL;

#[test]
#[ignore = "slow"]
fn a_swarm_with_docker_outlasts_a_reboot_and_a_power_cut_and_is_uninstalled() {
    let Some((one, two)) = new_guests() else { return };
    check(&one, "install_needs_root_and_no_flag");
    check(&one, "a_stack_answers_on_port_80");
    check(&one, "a_second_install_changes_nothing");
    check(&one, "a_failed_start_is_undone");
    check(&one, "a_group_gets_both_sockets");
    check(&one, "processes_have_limits_and_low_ports");
    check(&one, "the_journal_has_priorities_and_identifiers");
    check(&two, "a_failed_join_leaves_nothing");
    check(&one, "node_add_joins_a_worker");
    check(&one, "the_overlay_crosses_both");

    check(&one, "start_load");
    two.reboot();
    check(&one, "replicas_moved_at_once_and_no_request_failed");
    check(&two, "containers_kept_their_network_to_the_end");

    check(&one, "the_only_manager_is_not_uninstalled");
    check(&two, "a_worker_leaves");
    check(&two, "purge_leaves_nothing");
    check(&one, "node_add_joins_a_manager");
    check(&two, "purge_leaves_nothing");
    drop(two);
    check(&one, "the_swarm_has_one_node");

    cut_power_during_writes(&one, "docker");
    check(&one, "uninstall_keeps_the_data_and_an_empty_disk_begins_no_swarm");
    check(&one, "purge_leaves_nothing");
}

#[test]
#[ignore = "slow"]
fn tasks_on_podman_run_again_after_a_reboot_and_a_power_cut() {
    let Some(one) = new_guest(1) else { return };
    check(&one, "a_container_runs_on_podman");
    one.reboot();
    check(&one, "it_got_only_its_stop_signal_and_runs_again");
    cut_power_during_writes(&one, "podman");
    check(&one, "purge_leaves_nothing");
}

#[test]
#[ignore = "slow"]
fn builtin_containers_are_confined_and_no_power_cut_damages_an_image() {
    let Some(one) = new_guest(1) else { return };
    one.put(&Path::new(REPOSITORY).join("scripts/push-image"), "push-image");
    check(&one, "nginx_answers_without_an_engine");
    check(&one, "containers_are_limited_and_confined");
    check(&one, "an_upgrade_restarts_no_container");
    for moment in ["download", "unpacking", "end"] {
        check(&one, &format!("a_pull_reaches_its {moment}"));
        one.cut_power();
        one.boot();
        check(&one, "the_image_is_whole_or_absent");
    }
    one.reboot();
    check(&one, "nginx_is_back_with_its_volume");
    check(&one, "a_purge_leaves_nothing_of_the_containers");
}

#[test]
#[ignore = "slow"]
fn the_wireguard_of_the_kernel_keeps_traffic_encrypted_through_faults() {
    let Some((one, two)) = new_guests() else { return };
    check(&one, "two_nodes_run_nginx");
    check(&two, "the_link_shows_a_marker");
    check(&one, "encryption_is_turned_on");
    check(&two, "the_link_shows_no_marker");
    for fault in [
        "nft flush ruleset",
        "delete_tunnel",
        "systemctl kill -s KILL --kill-whom=main skep",
        "systemctl kill -s KILL --kill-whom=main skep-shim",
        "skep cluster update --rotate-traffic-keys",
    ] {
        check(&one, fault);
        check(&two, "the_link_shows_no_marker");
    }
    check(&two, "two_open_ports_and_a_small_mtu_carry_a_megabyte");
    two.reboot();
    check(&two, "a_node_whose_clock_has_gone_back_is_heard");
    check(&two, "a_worker_leaves");
    check(&two, "purge_leaves_nothing");
}

#[test]
#[ignore = "slow"]
fn a_board_with_256_mb_runs_ten_containers() {
    let Some(two) = new_guest(2) else { return };
    check(&two, "only_an_archive_of_the_image_stays");
    two.resize(256, 1);
    check(&two, "install_and_ten_replicas_fit");
    check(&two, "all_ten_answer");
    two.reboot();
    check(&two, "all_ten_answer");
}

#[test]
#[ignore = "slow"]
fn a_board_with_256_mb_runs_an_embedder_without_skep() {
    let Some(appliance) = appliance() else { return };
    let Some(two) = new_guest(2) else { return };
    two.put(&stripped(&appliance), "/usr/local/bin/appliance");
    for file in ["push-image", "skep-shim.service"] {
        two.put(&Path::new(REPOSITORY).join("scripts").join(file), file);
    }
    check(&two, "only_the_appliance_and_a_registry_stay");
    two.resize(256, 1);
    check(&two, "the_appliance_runs_its_services");
    check(&two, "its_upgrade_keeps_them");
}

#[test]
#[ignore = "slow"]
fn install_upgrades_a_release_that_was_installed_by_hand() {
    let old = stripped(&released_binary("008aa98"));
    let Some(two) = new_guest(2) else { return };
    two.put(&old, "/usr/local/bin/skep");
    for unit in ["skep.service", "skep-shim.service"] {
        let text = output(Command::new("git").args(["-C", REPOSITORY, "show", &format!("008aa98:scripts/{unit}")]));
        two.write(&format!("/etc/systemd/system/{unit}"), &text);
    }
    check(&two, "the_old_release_runs");
    check(&two, "a_failed_start_is_undone");
    check(&two, &format!("install_upgrades_it_with_the_same_pids {NEW_LEVEL}"));
    check(&two, "purge_leaves_nothing");
}

#[test]
#[ignore = "slow"]
fn the_package_starts_nothing_upgrades_in_place_and_keeps_the_data() {
    let Some(two) = new_guest(2) else { return };
    let skep = stripped(&binary());
    let dir = tempfile::tempdir().unwrap();
    let package = output(Command::new(format!("{REPOSITORY}/scripts/deb")).arg(&skep).arg(dir.path()));
    two.put(Path::new(package.trim_end()), "skep.deb");
    check(&two, "the_package_starts_nothing");
    check(&two, "its_upgrade_restarts_the_daemon_alone");
    check(&two, "its_removal_keeps_the_data");
}

/// Runs a function of `checks.sh`, or any command, and prints its lines that begin with `note: `.
#[track_caller]
fn check(guest: &Guest, call: &str) {
    let ended = guest.root(&format!("exec ./checks {call} 2>&1"));
    assert!(ended.code == Some(0), "{call} failed on {}:\n{}{}", guest.name, ended.stdout, ended.stderr);
    for note in ended.stdout.lines().filter_map(|line| line.strip_prefix("note: ")) {
        println!("{note}");
    }
}

fn new_guest(number: u8) -> Option<Guest> {
    Guest::reserve_machine().then(|| prepared_guest(number))
}

fn new_guests() -> Option<(Guest, Guest)> {
    Guest::reserve_machine().then(|| {
        std::thread::scope(|scope| {
            let two = scope.spawn(|| prepared_guest(2));
            (prepared_guest(1), two.join().unwrap())
        })
    })
}

fn prepared_guest(number: u8) -> Guest {
    let guest = Guest::with_engine(number);
    guest.put(&stripped(&binary()), "skep");
    guest.put(&Path::new(REPOSITORY).join("tests/system/guests/checks.sh"), "checks");
    check(&guest, "prepare");
    guest
}

/// The first check masks the engine, so that it does not start at the next boot.
fn cut_power_during_writes(guest: &Guest, engine: &str) {
    check(guest, &format!("a_job_runs_on {engine}"));
    let mut writer = guest.command("exec ./checks write_configs").stdout(Stdio::piped()).spawn().unwrap();
    let mut names = BufReader::new(writer.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut acknowledged: Vec<_> = names.by_ref().take(10).collect();
    guest.cut_power();
    acknowledged.extend(names);
    assert!(!writer.wait().unwrap().success(), "the writes ended before the power cut");
    assert!(acknowledged.len() >= 10, "{acknowledged:?}");

    guest.boot();
    guest.write("acknowledged", &acknowledged.join("\n"));
    check(guest, "a_power_cut_loses_no_acknowledged_write");
    check(guest, "no_dead_container_is_listed_as_running");
    check(guest, &format!("the_interrupted_job_runs_again_on {engine}"));
}

/// A copy without symbols, which reaches an emulated guest sooner.
fn stripped(binary: &Path) -> TempPath {
    let copy = NamedTempFile::new().unwrap().into_temp_path();
    output(Command::new("install").arg("--strip").arg(binary).arg(&copy));
    copy
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");
