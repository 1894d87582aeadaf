//! `--publish`, in its short and long forms.

use std::ops::RangeInclusive;

use super::values::{choice, fields};
use skep_base::types::object::{PortConfig, Protocol, PublishMode};

/// The ports of one flag. A range stays a range, so that it can be counted before it takes memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ports {
    /// `None` leaves the choice to the swarm.
    published: Option<RangeInclusive<u16>>,
    /// One, or as many as are published.
    targets: RangeInclusive<u16>,
    /// The protocol and the mode.
    template: PortConfig,
    /// Whether the flag has `mode=`.
    has_mode: bool,
}

impl Ports {
    pub fn count(&self) -> usize {
        self.published.as_ref().unwrap_or(&self.targets).len()
    }

    pub fn iter(&self) -> impl Iterator<Item = PortConfig> {
        let published = self.published.clone().unwrap_or(0..=0).cycle();
        published.zip(self.targets.clone().cycle()).take(self.count()).map(|(published, target)| PortConfig {
            published_port: published.into(),
            target_port: target.into(),
            ..self.template.clone()
        })
    }

    /// Whether `port` is one of these. Without a published number or a mode, any matches.
    pub fn contains(&self, port: &PortConfig) -> bool {
        let offset = |range: &RangeInclusive<u16>, number: u32| {
            u16::try_from(number).ok().filter(|number| range.contains(number)).map(|number| number - range.start())
        };
        let Some(target) = offset(&self.targets, port.target_port) else { return false };
        let is_paired = |published| self.targets.len() == 1 || published == target;
        port.protocol == self.template.protocol
            && (!self.has_mode || port.publish_mode == self.template.publish_mode)
            && self.published.as_ref().is_none_or(|range| offset(range, port.published_port).is_some_and(is_paired))
    }

    /// `80` or `80-89`.
    pub fn target_text(&self) -> String {
        let first = self.targets.start();
        let last = self.targets.end();
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    }
}

/// `[PUBLISHED:]TARGET[/PROTOCOL]`, or `target=N[,published=N][,protocol=P][,mode=M]`. A port may be a range, `8000-8009`.
pub fn parse(text: &str) -> Result<Ports, String> {
    if text.contains('=') { long_form(text) } else { short_form(text) }
}

fn short_form(text: &str) -> Result<Ports, String> {
    let (ports, name) = text.split_once('/').unwrap_or((text, "tcp"));
    let (published, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    if published.contains(':') {
        return Err("a port is published on each node's own address; leave out the IP address, and choose it with \
                    --publish-addr of `skep install`, or for a port in host mode with the label skep.port-addresses"
            .to_owned());
    }
    paired(published, target, PortConfig { protocol: protocol(name)?, ..PortConfig::default() })
}

fn long_form(text: &str) -> Result<Ports, String> {
    let mut published = String::new();
    let mut target = None;
    let mut mode = None;
    let mut port = PortConfig::default();
    for (key, value) in fields(text)? {
        let value = value.ok_or_else(|| format!("{key} needs a value"))?;
        match key.as_str() {
            "published" => published = value,
            "target" => target = Some(value),
            "protocol" => port.protocol = protocol(&value)?,
            "mode" => mode = Some(choice(&value, &PUBLISH_MODES)?),
            _ => return Err(format!("unknown field {key}; the fields are target, published, protocol and mode")),
        }
    }
    port.publish_mode = mode.unwrap_or_default();
    let ports = paired(&published, &target.ok_or("target is missing")?, port)?;
    Ok(Ports { has_mode: mode.is_some(), ..ports })
}

fn paired(published: &str, target: &str, template: PortConfig) -> Result<Ports, String> {
    let targets = range(target)?;
    let published = (!matches!(published, "" | "0")).then(|| range(published)).transpose()?;
    if published.as_ref().is_some_and(|published| targets.len() != 1 && targets.len() != published.len()) {
        return Err("the published and the target range differ in length".to_owned());
    }
    Ok(Ports { published, targets, template, has_mode: false })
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
