//! The values of flags in Docker's syntax, which allows more than skep's own flags do (`command::parse`).

use std::net::IpAddr;

use skep_base::sys::time::wall_ms;
use skep_base::types::date::parse_rfc3339_ns;
use skep_base::types::object::{
    CredentialSpec, FailureAction, FileTarget, GenericResource, Isolation, ResolutionMode, RestartCondition,
    ServiceMode, Ulimit, UpdateOrder,
};
use skep_base::types::size::{self, SizeError};
use skep_base::types::workload::MAX_DESIRED_TASKS;

pub use skep_base::types::duration::any_duration;

/// A duration as Go writes it (`0`, `1.5s`, `1m30s`) or in days, in milliseconds, rounded up.
pub fn duration_ms(text: &str) -> Result<u64, String> {
    let duration =
        any_duration(text).ok_or("expected numbers with the units d, h, m, s, ms, us or ns, such as 1m30s or 1.5s")?;
    // Go's limit, about 292 years.
    let total_ns = i64::try_from(duration.as_nanos()).map_err(|_| "a duration is at most 292 years".to_owned())?;
    Ok(total_ns.unsigned_abs().div_ceil(1_000_000))
}

/// A time in nanoseconds since 1970, from seconds since then, from RFC 3339, or from a duration before the present.
pub fn time_ns(text: &str) -> Result<u64, String> {
    let time = ["", "Z", ":00Z", "T00:00:00Z"].iter().find_map(|rest| parse_rfc3339_ns(&format!("{text}{rest}")));
    let time_ns = if let Some(time_ns) = scaled(text, BILLION) {
        time_ns
    } else if let Some(time) = time {
        time.try_into().unwrap_or(0)
    } else if let Ok(ago_ms) = duration_ms(text) {
        u128::from(wall_ms().saturating_sub(ago_ms)) * 1_000_000
    } else {
        return Err(
            "expected a duration such as 10m, a time such as 2026-01-02T15:04:05Z, or seconds since 1970".to_owned()
        );
    };
    time_ns.try_into().map_err(|_| "the time is too far in the future; a number counts seconds".to_owned())
}

/// `512M`, `1.5GiB`, `64kb`: bytes. Every unit is a power of 1024.
pub fn bytes(text: &str) -> Result<i64, String> {
    match size::parse_binary(text).map(i64::try_from) {
        Ok(Ok(bytes)) => Ok(bytes),
        Err(SizeError::Malformed) => {
            Err("expected a number with an optional unit K, M, G or T, such as 512M or 1.5GiB".to_owned())
        }
        Ok(Err(_)) | Err(SizeError::TooLarge) => Err("a size is less than 8 EiB".to_owned()),
    }
}

/// A number of tasks. The leader refuses one that is above the limit and fits the type.
pub fn task_count(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("expected a whole number from 0 to {MAX_DESIRED_TASKS}"))
}

/// `0.5`: billionths of a core.
pub fn nano_cpus(text: &str) -> Result<i64, String> {
    let is_exact = text.split_once('.').is_none_or(|(_, fraction)| fraction.trim_end_matches('0').len() <= 9);
    let value = if is_exact { scaled(text, BILLION).and_then(|value| value.try_into().ok()) } else { None };
    value.ok_or_else(|| "expected a number of CPUs with at most nine decimals, such as 0.5".to_owned())
}

/// A decimal number times `factor`, rounded down. Exact, which a float would not be.
pub fn scaled(number: &str, factor: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(digits.parse::<u128>().ok()?.checked_mul(factor)? / 10_u128.checked_pow(fraction.len().try_into().ok()?)?)
}

/// The words of a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words(pub Vec<String>);

/// Splits as a shell does, without expanding anything.
pub fn words(text: &str) -> Result<Words, String> {
    shlex::split(text).map(Words).ok_or_else(|| "a quote is not closed, or the text ends in a backslash".to_owned())
}

/// `K=V`. The value may be empty and may hold `=`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// `KEY` or `KEY=VALUE`.
pub fn label(text: &str) -> Result<(String, String), String> {
    if text.is_empty() || text.contains('=') { pair(text) } else { Ok((text.to_owned(), String::new())) }
}

/// `spread=LABEL`: the label.
pub fn preference(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some(("spread", label)) if !label.is_empty() => Ok(label.to_owned()),
        _ => Err("expected spread=LABEL, such as spread=node.labels.zone".to_owned()),
    }
}

/// `NAME=SOFT[:HARD]`; -1 or `unlimited` is no limit.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let bad = || "expected NAME=SOFT[:HARD], such as nofile=1024:4096".to_owned();
    let number = |text: &str| if text == "unlimited" { Ok(-1) } else { text.parse().map_err(|_| bad()) };
    let (name, limits) = pair(text).map_err(|_| bad())?;
    let (soft, hard) = limits.split_once(':').unwrap_or((&limits, &limits));
    Ok(Ulimit { name, soft: number(soft)?, hard: number(hard)? })
}

/// `KIND=COUNT`. The scheduler chooses among named resources, so a service cannot ask for one by name.
pub fn generic_resource(text: &str) -> Result<GenericResource, String> {
    let parsed = pair(text).ok().and_then(|(kind, count)| Some((kind, count.parse().ok()?)));
    let (kind, value) = parsed.ok_or("expected KIND=COUNT, such as gpu=2")?;
    Ok(GenericResource::Discrete { kind, value })
}

/// `NAME:IP` or `NAME=IP`, as the line of a hosts file: `IP NAME`.
pub fn host(text: &str) -> Result<String, String> {
    let bad = || "expected NAME:IP, such as db:10.0.0.7".to_owned();
    let (name, address) = text.split_once(['=', ':']).filter(|(name, _)| !name.is_empty()).ok_or_else(bad)?;
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let is_valid = address == "host-gateway" || address.parse::<IpAddr>().is_ok();
    if is_valid { Ok(format!("{address} {name}")) } else { Err(bad()) }
}

/// `net_admin` as `CAP_NET_ADMIN`; `ALL` stays.
pub fn capability(text: &str) -> Result<String, String> {
    match text.trim().to_ascii_uppercase() {
        name if name.is_empty() => Err("expected a capability, such as NET_ADMIN".to_owned()),
        name if name == "ALL" || name == "RESET" || name.starts_with("CAP_") => Ok(name),
        name => Ok(format!("CAP_{name}")),
    }
}

pub fn credential_spec(text: &str) -> Result<CredentialSpec, String> {
    let parsed = match text.split_once("://") {
        Some(("file", name)) => Some(CredentialSpec::File(name.to_owned())),
        Some(("registry", name)) => Some(CredentialSpec::Registry(name.to_owned())),
        Some(("config", id)) => id.parse().ok().map(CredentialSpec::Config),
        _ => None,
    };
    parsed.ok_or_else(|| "expected file://NAME, registry://NAME or config://ID".to_owned())
}

/// A secret or config, and where a task finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileReference {
    pub source: String,
    pub target: FileTarget,
}

/// `NAME`, or `source=NAME[,target=PATH][,uid=U][,gid=G][,mode=0400]`.
pub fn file_reference(text: &str) -> Result<FileReference, String> {
    let mut source = String::new();
    let mut target = FileTarget { mode: 0o444, ..FileTarget::default() };
    if text.contains('=') {
        for (key, value) in fields(text)? {
            let value = value.ok_or_else(|| format!("{key} needs a value"))?;
            match key.as_str() {
                "source" | "src" => source = value,
                "target" => target.name = value,
                "uid" => target.uid = value,
                "gid" => target.gid = value,
                "mode" => target.mode = file_mode(&value)?,
                _ => return Err(format!("unknown field {key}; the fields are source, target, uid, gid and mode")),
            }
        }
    } else {
        text.clone_into(&mut source);
    }
    if source.is_empty() {
        return Err("expected NAME or source=NAME[,target=PATH]".to_owned());
    }
    if target.name.is_empty() {
        target.name.clone_from(&source);
    }
    Ok(FileReference { source, target })
}

/// As in Docker, a mode without a leading 0 is decimal. One that is then too large was surely meant as octal.
fn file_mode(text: &str) -> Result<u32, String> {
    let mode = match text.strip_prefix("0o").or(text.starts_with('0').then_some(text)) {
        Some(octal) => u32::from_str_radix(octal, 8).ok().filter(|mode| *mode <= 0o7777),
        None => text.parse().ok().filter(|mode| *mode <= 0o777),
    };
    mode.ok_or_else(|| "mode must be octal with a leading 0, such as 0400".to_owned())
}

/// The `KEY[=VALUE]` fields of a long form, with keys in lower case. As in CSV, a field with a comma stands in quotes.
pub fn fields(text: &str) -> Result<Vec<(String, Option<String>)>, String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(character),
        }
    }
    if is_quoted {
        return Err("a quote is not closed".to_owned());
    }
    fields.push(field);
    let split = |field: &String| match field.split_once('=') {
        Some((key, value)) => (key.trim().to_ascii_lowercase(), Some(value.to_owned())),
        None => (field.trim().to_ascii_lowercase(), None),
    };
    Ok(fields.iter().filter(|field| !field.is_empty()).map(split).collect())
}

/// The value that `text` names.
pub fn choice<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        format!("{text:?} is not one of {}", names.join(", "))
    })
}

pub fn mode(text: &str) -> Result<ServiceMode, String> {
    let job = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    choice(text, &[ServiceMode::default(), ServiceMode::Global, job, ServiceMode::GlobalJob].map(|it| (it.name(), it)))
}

pub fn restart_condition(text: &str) -> Result<RestartCondition, String> {
    use RestartCondition as Condition;
    choice(text, &[("none", Condition::None), ("on-failure", Condition::OnFailure), ("any", Condition::Any)])
}

pub fn failure_action(text: &str) -> Result<FailureAction, String> {
    use FailureAction::{Continue, Pause, Rollback};
    choice(text, &[("pause", Pause), ("continue", Continue), ("rollback", Rollback)])
}

pub fn order(text: &str) -> Result<UpdateOrder, String> {
    choice(text, &[("stop-first", UpdateOrder::StopFirst), ("start-first", UpdateOrder::StartFirst)])
}

pub fn endpoint_mode(text: &str) -> Result<ResolutionMode, String> {
    choice(text, &[("vip", ResolutionMode::VirtualIp), ("dnsrr", ResolutionMode::DnsRoundRobin)])
}

pub fn isolation(text: &str) -> Result<Isolation, String> {
    choice(text, &[("default", Isolation::Default), ("process", Isolation::Process), ("hyperv", Isolation::Hyperv)])
}

/// Nanoseconds in a second, and the units of `nano_cpus` in a core.
pub const BILLION: u128 = 1_000_000_000;
