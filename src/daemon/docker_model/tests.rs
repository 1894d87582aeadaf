use serde_json::{Value, json};

use super::error::Result;
use super::json;
use super::service::ServiceSpec;
use super::swarm::SwarmSpec;
use skep_base::types::object::{self as stored, Cluster, Profile, RootCa};
use skep_base::types::{ClusterId, ObjectId};
use skep_manager::settings::TaskTemplate;

const ID: &str = "0000000000000000000000007";

fn store(spec: &Value) -> Result<stored::ServiceSpec> {
    json::parse::<ServiceSpec>(spec.to_string().as_bytes())?.into_stored(&mut |_| Ok(ObjectId(7)))
}

fn round_trip(spec: &Value) -> Value {
    serde_json::from_str(&serde_json::to_string(&ServiceSpec::from(store(spec).unwrap())).unwrap()).unwrap()
}

#[test]
fn every_field_of_a_spec_comes_back() {
    let file = json!({ "Name": "f", "UID": "1", "GID": "2", "Mode": 292 });
    let update = json!({
        "Parallelism": 2, "Delay": 1_000_000, "FailureAction": "continue", "Monitor": 2_000_000, "MaxFailureRatio": 0.1,
        "Order": "start-first",
    });
    let mounts = json!([
        { "Type": "bind", "Source": "/s", "Target": "/a", "ReadOnly": true, "Consistency": "cached", "BindOptions": {
            "Propagation": "rslave", "NonRecursive": true, "CreateMountpoint": true, "ReadOnlyNonRecursive": true,
            "ReadOnlyForceRecursive": true,
        }},
        { "Type": "volume", "Target": "/b", "VolumeOptions": {
            "NoCopy": true, "Labels": { "k": "v" }, "Subpath": "p", "DriverConfig": { "Name": "d", "Options": { "o": "p" } },
        }},
        { "Type": "tmpfs", "Target": "/c", "TmpfsOptions": { "SizeBytes": 9, "Mode": 448, "Options": [["exec"], ["a", "b"]] } },
        { "Type": "npipe", "Target": "/d" },
    ]);
    let container = json!({
        "Image": "i:1", "Labels": { "Mixed": "Case" }, "Command": ["c"], "Args": ["a"], "Hostname": "h", "Env": ["A=é"],
        "Dir": "/d", "User": "u", "Groups": ["g"], "Init": false, "StopSignal": "INT", "TTY": true, "OpenStdin": true,
        "ReadOnly": true, "Mounts": mounts, "StopGracePeriod": 0, "Hosts": ["1.2.3.4 h"], "Isolation": "process",
        "Privileges": {
            "CredentialSpec": { "Config": ID }, "Seccomp": { "Mode": "custom", "Profile": "e30=" },
            "SELinuxContext": { "Disable": true, "User": "u", "Role": "r", "Type": "t", "Level": "l" },
            "AppArmor": { "Mode": "disabled" }, "NoNewPrivileges": true,
        },
        "Healthcheck": {
            "Test": ["CMD", "x"], "Interval": 1_000_000, "Timeout": 2_000_000, "StartPeriod": 3_000_000,
            "StartInterval": 4_000_000, "Retries": 5,
        },
        "DNSConfig": { "Nameservers": ["1.2.3.4"], "Search": ["s"], "Options": ["o"] },
        "Secrets": [{ "File": file, "SecretID": ID, "SecretName": "s" }],
        "Configs": [{ "File": file, "ConfigID": ID, "ConfigName": "c" }, { "Runtime": {}, "ConfigID": ID, "ConfigName": "c" }],
        "Sysctls": { "a.b": "1" }, "CapabilityAdd": ["CAP_A"], "CapabilityDrop": ["CAP_B"], "OomScoreAdj": -5,
        "Ulimits": [{ "Name": "core", "Hard": -1, "Soft": 0 }],
    });
    let generic = json!([{ "DiscreteResourceSpec": { "Kind": "gpu", "Value": 1 } }]);
    let spec = json!({
        "Name": "n", "Labels": { "a": "" }, "UpdateConfig": update, "RollbackConfig": update,
        "Mode": { "ReplicatedJob": { "MaxConcurrent": 2, "TotalCompletions": 0 } },
        "EndpointSpec": { "Mode": "dnsrr", "Ports": [
            { "Name": "p", "Protocol": "udp", "TargetPort": 1, "PublishedPort": 2, "PublishMode": "host" },
        ]},
        "TaskTemplate": {
            "ContainerSpec": container, "ForceUpdate": 3, "Runtime": "container", "LogDriver": { "Name": "local" },
            "Resources": {
                "Limits": { "NanoCPUs": 1, "MemoryBytes": 2, "Pids": 3 }, "SwapBytes": 0, "MemorySwappiness": 0,
                "Reservations": { "NanoCPUs": 4, "MemoryBytes": 5, "GenericResources": generic },
            },
            "RestartPolicy": { "Condition": "on-failure", "Delay": 0, "MaxAttempts": 2, "Window": 1_000_000 },
            "Placement": {
                "Constraints": ["a==b"], "Preferences": [{ "Spread": { "SpreadDescriptor": "node.labels.z" } }],
                "MaxReplicas": 1, "Platforms": [{ "Architecture": "amd64", "OS": "linux" }],
            },
            "Networks": [{ "Target": ID, "Aliases": ["x"], "DriverOpts": { "k": "v" } }],
        },
    });
    assert_eq!(round_trip(&spec), spec);
}

#[test]
fn absent_parts_stay_absent_however_a_client_spells_them() {
    let spelled = json!({
        "name": "n", "Labels": null, "Mode": null, "UpdateConfig": null, "Unknown": 1,
        "tasktemplate": {
            "Runtime": "", "Resources": {}, "Placement": null, "Networks": [],
            "containerSpec": { "IMAGE": "host", "HealthCheck": null, "Isolation": "", "Env": [], "TTY": false },
        },
    });
    let expected = json!({
        "Name": "n", "Labels": {}, "Mode": { "Replicated": { "Replicas": 1 } },
        "TaskTemplate": {
            "ContainerSpec": { "Image": "host", "Isolation": "default" }, "Resources": {}, "ForceUpdate": 0,
            "Runtime": "container",
        },
    });
    assert_eq!(round_trip(&spelled), expected);
}

#[test]
fn a_spec_with_inserted_defaults_runs_the_same_task() {
    for mode in [json!({ "Global": {} }), json!({ "GlobalJob": {} })] {
        let plain = store(&json!({ "Mode": mode, "TaskTemplate": { "ContainerSpec": { "Image": "i" } } })).unwrap();
        let mut shown = ServiceSpec::from(plain.clone());
        shown.insert_defaults();
        let posted = store(&json!(shown)).unwrap();
        assert_eq!(TaskTemplate::of(&posted), TaskTemplate::of(&plain));
        assert_eq!(posted.update.is_some(), !plain.mode.is_job());
    }
}

#[test]
fn short_durations_round_up_and_the_old_place_of_networks_counts() {
    let container = json!({ "Image": "i", "StopGracePeriod": 1 });
    let spec = round_trip(&json!({ "Networks": [{ "Target": "a" }], "TaskTemplate": { "ContainerSpec": container } }));
    assert_eq!(spec["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"], 1_000_000);
    assert_eq!(spec["TaskTemplate"]["Networks"], json!([{ "Target": ID }]));
}

#[test]
fn what_cannot_be_stored_is_refused_by_the_name_of_its_field() {
    let container = |fields: Value| json!({ "TaskTemplate": { "ContainerSpec": fields } });
    for (spec, expected) in [
        (json!({ "Mode": { "Replicated": { "Replicas": -1 } } }), "Mode: Replicated: Replicas: expected a whole"),
        (json!({ "Mode": { "Replicated": { "Replicas": 1.0 } } }), "Replicas: expected a whole"),
        (json!({ "UpdateConfig": { "Order": "any" } }), "Order: \"any\" is not one of stop-first, start-first"),
        (json!({ "Name": "n" }), "TaskTemplate needs"),
        (json!([]), "expected an object"),
        (json!({ "Mode": { "Global": {}, "Replicated": {} }, "TaskTemplate": { "ContainerSpec": {} } }), "only one"),
        (container(json!({ "StopGracePeriod": -1 })), "StopGracePeriod: expected a duration"),
        (container(json!({ "Mounts": [{ "Type": "image" }] })), "Mounts: Type: \"image\" is not one of"),
        (container(json!({ "Mounts": [{ "VolumeOptions": { "NoCopy": true } }] })), "VolumeOptions is not supported"),
        (container(json!({ "Secrets": [{ "SecretID": "x" }] })), "SecretID"),
        (container(json!({ "Env": vec![""; 20_000] })), "Env: expected at most"),
    ] {
        let error = store(&spec).unwrap_err();
        assert!(error.status == 400 && error.message.contains(expected), "{expected}: {error:?}");
    }
    assert!(json::parse::<Value>("[".repeat(100_000).as_bytes()).is_err());
}

#[test]
fn dockers_default_raft_settings_pass_and_others_get_a_warning_unless_they_keep_data() {
    let current = Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan).spec;
    let check = |spec: Value| json::parse::<SwarmSpec>(spec.to_string().as_bytes()).unwrap().check_supported(&current);
    assert_eq!(
        check(json!({ "Name": "default", "Raft": { "SnapshotInterval": 10_000, "KeepOldSnapshots": 0 } })),
        Ok(Vec::new())
    );
    assert!(check(json!({ "Raft": { "SnapshotInterval": 5 } })).unwrap()[0].contains("--snapshot-bytes"));
    assert!(check(json!({ "Raft": { "KeepOldSnapshots": 5 } })).is_err());
}
