//! `--publish`, in its short and long forms.

use std::ops::RangeInclusive;

use super::values::{choice, fields};
use crate::types::object::{PortConfig, Protocol, PublishMode};

/// The ports of one flag: several for a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ports(pub Vec<PortConfig>);

/// `[PUBLISHED:]TARGET[/PROTOCOL]`, or `target=N[,published=N][,protocol=P][,mode=M]`. A port may be a range, `8000-8009`.
pub fn parse(text: &str) -> Result<Ports, String> {
    if text.contains('=') { long_form(text) } else { short_form(text) }
}

fn short_form(text: &str) -> Result<Ports, String> {
    let (ports, name) = text.split_once('/').unwrap_or((text, "tcp"));
    let (published, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    if published.contains(':') {
        return Err("a port is published on each node's own address; leave out the IP address".to_owned());
    }
    expand(published, target, &PortConfig { protocol: protocol(name)?, ..PortConfig::default() })
}

fn long_form(text: &str) -> Result<Ports, String> {
    let (mut published, mut target, mut port) = (String::new(), None, PortConfig::default());
    for (key, value) in fields(text)? {
        let value = value.ok_or_else(|| format!("{key} needs a value"))?;
        match key.as_str() {
            "published" => published = value,
            "target" => target = Some(value),
            "protocol" => port.protocol = protocol(&value)?,
            "mode" => port.publish_mode = choice(&value, &PUBLISH_MODES)?,
            _ => return Err(format!("unknown field {key}; the fields are target, published, protocol and mode")),
        }
    }
    expand(&published, &target.ok_or("target is missing")?, &port)
}

fn expand(published: &str, target: &str, port: &PortConfig) -> Result<Ports, String> {
    let targets = range(target)?;
    let pairs: Vec<(u16, u16)> = if matches!(published, "" | "0") {
        targets.map(|target| (0, target)).collect()
    } else {
        let published = range(published)?;
        if targets.len() != 1 && targets.len() != published.len() {
            return Err("the published and the target range differ in length".to_owned());
        }
        published.zip(targets.cycle()).collect()
    };
    let config = |(published, target): (u16, u16)| PortConfig {
        published_port: published.into(),
        target_port: target.into(),
        ..port.clone()
    };
    Ok(Ports(pairs.into_iter().map(config).collect()))
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(format!("{text:?} is not a port from 1 to 65535, or a range such as 8000-8009")),
    }
}

pub fn protocol(text: &str) -> Result<Protocol, String> {
    choice(text, &[("tcp", Protocol::Tcp), ("udp", Protocol::Udp), ("sctp", Protocol::Sctp)])
}

pub const PUBLISH_MODES: [(&str, PublishMode); 2] = [("ingress", PublishMode::Ingress), ("host", PublishMode::Host)];
