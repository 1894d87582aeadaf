//! A restriction in a file is applied or refused, unless the service already runs without it.

use super::load;
use crate::stack::Stack;
use skep_base::types::labels::UP;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::inputs::DeployInputs;

const PLAIN: &str = "";
const COMPOSE: &str = "x-skep: {compose: true}";

/// Reads a service with these `keys`. The file has the further top-level line `top`.
fn stack(top: &str, keys: &str) -> Stack {
    load(&[&format!("{top}\nservices: {{a: {{image: i, {keys}}}}}")]).unwrap().0
}

fn specs(mut stack: Stack) -> Vec<ServiceSpec> {
    stack.specs_mut().map(|spec| spec.clone()).collect()
}

/// Deploys `new`, and returns what it records, or the hint of its refusal.
fn check(deployed: &[ServiceSpec], former: Option<&DeployInputs>, mut new: Stack) -> Result<DeployInputs, String> {
    new.check_misread_values(deployed, former).map_err(|status| status.hint)?;
    Ok(new.with_accepted_misreadings(None).unwrap())
}

#[test]
fn a_lost_restriction_is_refused_unless_an_earlier_release_has_deployed_it() {
    let no_icc = "networks: {default: {driver_opts: {com.docker.network.bridge.enable_icc: 'false'}}}";
    let loopback = "networks: {n: {driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}}";
    for (top, keys) in [
        (PLAIN, "network_mode: none"),
        (PLAIN, "network_mode: 'service:vpn'"),
        (PLAIN, "security_opt: [no-new-privileges]"),
        (PLAIN, "security_opt: [seccomp=unconfined, 'no-new-privileges:true']"),
        (PLAIN, "security_opt: [{no-new-privileges: true}]"),
        (PLAIN, "security_opt: [apparmor=strict]"),
        (PLAIN, "tmpfs: /run"),
        (PLAIN, "userns_mode: auto"),
        (PLAIN, "labels: {skep.firewall: 5432}"),
        (PLAIN, "ports: ['${NO}:80']"),
        (COMPOSE, "ipc: none"),
        (COMPOSE, "cgroup: private"),
        (COMPOSE, "network_mode: host, ports: ['127.0.0.1:80:80']"),
        (COMPOSE, "ports: ['${NO}:5432:5432']"),
        (COMPOSE, "ports: ['${OTHER:-$NO}:5432:5432']"),
        (COMPOSE, "ports: [{target: 80, published: 80, host_ip: $NO}]"),
        (COMPOSE, "labels: ['skep.route=host=a.test,port=80${NO}']"),
        (COMPOSE, "deploy: {labels: {skep.route: 'host=a.test,port=80${NO}'}}"),
        (no_icc, ""),
        (loopback, "networks: [n]"),
        ("networks: {n: {external: true, internal: true}}", "networks: [n]"),
        ("networks: {n: {external: true, driver_opts: {encrypted: ''}}}", "networks: [n]"),
    ] {
        assert!(check(&[], None, stack(top, keys)).is_err(), "{top} {keys}");

        let deployed = specs(stack(top, keys));
        let recorded = check(&deployed, None, stack(top, keys)).expect(keys);
        assert!(check(&deployed, Some(&recorded), stack(top, keys)).is_ok(), "{top} {keys}");

        // The setting is added to a service that this release has deployed without it.
        let recorded = check(&[], None, stack(PLAIN, "")).unwrap();
        assert!(check(&deployed, Some(&recorded), stack(top, keys)).is_err(), "{top} {keys}");
    }
}

#[test]
fn a_setting_that_is_applied_or_restricts_nothing_is_accepted() {
    for (top, keys) in [
        (COMPOSE, "network_mode: none, security_opt: [no-new-privileges], tmpfs: /run"),
        (PLAIN, "network_mode: host, pid: host, ipc: host, userns_mode: host, cgroup: host, privileged: true"),
        (PLAIN, "security_opt: [seccomp=unconfined, 'label:disable', 'no-new-privileges:false'], tmpfs: []"),
        (PLAIN, "cpuset: '0', cpu_quota: 5000, blkio_config: {weight: 10}, storage_opt: {size: 1g}"),
        (PLAIN, "labels: {skep.firewall: none}"),
        (COMPOSE, "network_mode: host, ports: ['80:80']"),
        (COMPOSE, "ports: ['${NO:-}:5432:5432', '$N:80', '${NO:+127.0.0.1:}81:81']"),
        (COMPOSE, "environment: [A=$NO], labels: ['skep.route=a.test:80', other=$NO]"),
        ("networks: {default: {driver_opts: {com.docker.network.bridge.enable_icc: 'true'}}}", ""),
        ("networks: {n: {external: true, internal: false}, unused: {external: true, internal: true}}", "networks: [n]"),
    ] {
        assert_eq!(check(&[], None, stack(top, keys)).err(), None, "{top} {keys}");
    }
    let (overridden, _) = load(&[
        &format!(
            "{COMPOSE}\nservices: {{a: {{image: i, ports: ['$NO:80:80'], labels: {{skep.route: 'a$NO.test:80'}}}}}}"
        ),
        "services: {a: {ports: !reset [], labels: {skep.route: 'a.test:80'}}}",
    ])
    .unwrap();
    assert!(check(&[], None, overridden).is_ok());
}

#[test]
fn a_restriction_that_is_in_effect_is_never_lost() {
    let on_loopback = specs(stack(COMPOSE, "ports: ['127.0.0.1:5432:5432']"));
    let hint = check(&on_loopback, None, stack(COMPOSE, "ports: ['${BIND}:5432:5432']")).unwrap_err();
    assert_eq!(
        hint,
        "set it; or write `${BIND:-}` if it may be empty, but a port without an address is open to other machines"
    );

    let for_office = specs(stack(COMPOSE, "labels: {skep.route: 'host=a.test,port=80,allow=10.0.0.0/8'}"));
    assert!(check(&for_office, None, stack(COMPOSE, "labels: {skep.route: 'host=a.test,port=80$ALLOW'}")).is_err());

    let mut isolated = specs(stack(COMPOSE, "network_mode: none"));
    isolated[0].annotations.labels.insert(UP.key.to_owned(), "true".to_owned());
    assert_eq!(
        check(&isolated, None, stack(PLAIN, "network_mode: none")).unwrap_err(),
        "add --compose, or delete the key"
    );
}

#[test]
fn a_route_is_unchanged_although_its_secret_has_a_later_version() {
    let top = "secrets: {staff: {external: true}}";
    let deployed = specs(stack("secrets: {staff: {external: true, name: staff.v2}}", ROUTE));
    assert!(check(&deployed, None, stack(top, ROUTE)).is_ok());
}

const ROUTE: &str = "labels: {skep.route: 'host=a${NO}.test,port=80,auth=staff'}";
