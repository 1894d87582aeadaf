//! The seccomp filter of a container: the default one, or a profile in Docker's format. No I/O.

use std::collections::BTreeSet;
use std::io;

use serde::{Deserialize, Serialize};

use super::syscalls::{BY_CAPABILITY, ORDINARY};
use crate::linux::procfs::version;
use skep_base::sys::error::Context as _;
use skep_base::text;

/// Read in Docker's format, and written in the runtime's, which lacks the conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Profile {
    default_action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_errno_ret: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    architectures: Option<Vec<String>>,
    #[serde(skip_serializing)]
    arch_map: Option<Vec<Architecture>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<Vec<String>>,
    #[serde(default)]
    syscalls: Vec<Rule>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Architecture {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    #[serde(default)]
    names: Vec<String>,
    /// Old profiles have one name in each rule.
    #[serde(skip_serializing)]
    name: Option<String>,
    action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    errno_ret: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    args: Option<Vec<Argument>>,
    #[serde(skip_serializing)]
    includes: Option<Condition>,
    #[serde(skip_serializing)]
    excludes: Option<Condition>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Argument {
    index: u32,
    value: u64,
    value_two: u64,
    op: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Condition {
    caps: Vec<String>,
    arches: Vec<String>,
    min_kernel: Option<String>,
}

impl Profile {
    pub fn standard(capabilities: &BTreeSet<String>) -> Self {
        let allow = |names: &str| Rule {
            names: names.split(' ').map(str::to_owned).collect(),
            action: "SCMP_ACT_ALLOW".to_owned(),
            ..Rule::default()
        };
        let allow_if = |name, op: &str, value| Rule {
            args: Some(vec![Argument { value, op: format!("SCMP_CMP_{op}"), ..Argument::default() }]),
            ..allow(name)
        };
        let mut syscalls = vec![allow(ORDINARY)];
        syscalls.extend(
            BY_CAPABILITY.iter().filter(|(name, _)| capabilities.contains(*name)).map(|(_, calls)| allow(calls)),
        );
        syscalls.extend(PERSONALITIES.map(|value| allow_if("personality", "EQ", value)));
        // The kernel ignores the upper half of the argument, so "greater than" would let every family through.
        syscalls.push(allow_if("socket", "LT", AF_ALG));
        syscalls.extend(
            (AF_ALG + 1..=LAST_FAMILY).filter(|it| *it != AF_VSOCK).map(|family| allow_if("socket", "EQ", family)),
        );
        if !capabilities.contains("CAP_SYS_ADMIN") {
            syscalls.push(allow_if("clone", "MASKED_EQ", NAMESPACE_FLAGS));
            // A filter cannot read its flags. Only after ENOSYS does glibc fall back to `clone`.
            syscalls.push(Rule { action: DENY.to_owned(), errno_ret: Some(libc::ENOSYS), ..allow("clone3") });
        }
        let architectures = Some(own_architecture().1.iter().map(|name| format!("SCMP_ARCH_{name}")).collect());
        Self { default_action: DENY.to_owned(), architectures, syscalls, ..Self::default() }
    }

    /// Adds a rule with this `name` that changes nothing. crun skips a rule with the default action before it looks up the
    /// rule's names (`src/libcrun/seccomp.c`).
    pub fn tag(&mut self, name: String) {
        self.syscalls.push(Rule {
            names: vec![name],
            action: self.default_action.clone(),
            errno_ret: self.default_errno_ret,
            ..Rule::default()
        });
    }

    /// Keeps the rules whose conditions hold for this container on the `kernel` with that version.
    pub fn custom(json: &[u8], capabilities: &BTreeSet<String>, kernel: (u32, u32)) -> io::Result<Self> {
        let json = text::decode_lossy(json);
        let mut profile: Self = serde_json::from_slice(json.as_bytes()).context("the seccomp profile is invalid")?;
        let (name, architectures) = own_architecture();
        let is_own = |it: &Architecture| it.architecture.strip_prefix("SCMP_ARCH_") == architectures.first().copied();
        if let Some(own) = profile.arch_map.take().into_iter().flatten().find(is_own) {
            profile.architectures =
                Some([own.architecture].into_iter().chain(own.sub_architectures.unwrap_or_default()).collect());
        }
        let facts = |condition: &Condition| {
            let mut facts: Vec<_> = condition.caps.iter().map(|name| capabilities.contains(name)).collect();
            facts.extend((!condition.arches.is_empty()).then(|| condition.arches.iter().any(|it| it == name)));
            facts.extend(condition.min_kernel.as_deref().map(|least| kernel >= version(least)));
            facts
        };
        profile.syscalls.retain_mut(|rule| {
            rule.names.extend(rule.name.take());
            rule.includes.iter().flat_map(facts).all(|holds| holds)
                && !rule.excludes.iter().flat_map(facts).any(|holds| holds)
        });
        Ok(profile)
    }
}

/// Its name in the conditions of a profile, and the instruction sets that its programs may use. x32 is left out: the
/// kernels of distributions turn it off, and each set adds to the time of every start.
fn own_architecture() -> (&'static str, &'static [&'static str]) {
    match std::env::consts::ARCH {
        "x86_64" => ("amd64", &["X86_64", "X86"]),
        "aarch64" => ("arm64", &["AARCH64", "ARM"]),
        other => (other, &[]),
    }
}

const DENY: &str = "SCMP_ACT_ERRNO";
/// Linux and 32-bit Linux, each also with the version of Linux 2.6, and the query.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// The kernel's cryptography, and the channel to a hypervisor. Neither has a namespace.
const AF_ALG: u64 = 38;
const AF_VSOCK: u64 = 40;
const LAST_FAMILY: u64 = 45;
/// The `CLONE_NEW` flags of `clone`.
const NAMESPACE_FLAGS: u64 = 0x7e02_0000;

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(profile: &Profile) -> BTreeSet<&str> {
        let rules = profile.syscalls.iter().filter(|rule| rule.action != DENY && rule.args.is_none());
        rules.flat_map(|rule| rule.names.iter().map(String::as_str)).collect()
    }

    #[test]
    fn mounts_and_namespaces_need_their_capability_and_keyrings_are_always_closed() {
        let plain = Profile::standard(&[].into());
        let admin = Profile::standard(&["CAP_SYS_ADMIN".to_owned()].into());
        let check = |name| [&plain, &admin].map(|profile| allowed(profile).contains(name));
        assert_eq!(["read", "mmap2"].map(check), [[true; 2]; 2]);
        assert_eq!(["mount", "unshare", "clone", "clone3"].map(check), [[false, true]; 4]);
        assert_eq!(["keyctl", "io_uring_setup", "socket", "reboot"].map(check), [[false; 2]; 4]);
    }

    #[test]
    fn the_conditions_of_a_profile_are_resolved() {
        let json = br#"{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [
            {"name": "old", "action": "SCMP_ACT_ALLOW", "args": null, "includes": {}, "excludes": {}},
            {"names": ["capable"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_KILL"], "minKernel": "4.8"}},
            {"names": ["future"], "action": "SCMP_ACT_ALLOW", "includes": {"minKernel": "6.10"}},
            {"names": ["foreign"], "action": "SCMP_ACT_ALLOW", "includes": {"arches": ["vax"]}},
            {"names": ["excluded"], "action": "SCMP_ACT_ALLOW", "excludes": {"caps": ["CAP_BPF", "CAP_KILL"]}}]}"#;
        let profile = Profile::custom(json, &["CAP_KILL".to_owned()].into(), (6, 2)).unwrap();
        assert_eq!(allowed(&profile), ["capable", "old"].into());
        for saved in text::as_editors_save("{\n\"defaultAction\": \"SCMP_ACT_LOG\"}\n") {
            assert_eq!(Profile::custom(&saved, &[].into(), (6, 2)).unwrap().default_action, "SCMP_ACT_LOG");
        }
        assert!(Profile::custom(b"{}", &[].into(), (6, 2)).unwrap_err().to_string().contains("defaultAction"));
    }
}
