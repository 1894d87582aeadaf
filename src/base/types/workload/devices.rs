//! The service labels that give a container devices, privileges, shared memory and the addresses of its ports:
//! what managers and nodes both know of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::docker_socket::clean;
use crate::sys::order::Order as _;
use crate::types::labels::{DEVICES, PORT_ADDRESSES, PRIVILEGED, SHM_SIZE};
use crate::types::object::{PortConfig, Protocol, PublishMode, ServiceSpec};

/// Of all services together. The answers for so many fit into a node's description.
pub const MAX_PATHS: usize = 50;

/// What those labels say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostAccess {
    /// In order of their targets.
    pub devices: Vec<Device>,
    pub is_privileged: bool,
    pub shm_bytes: Option<u64>,
    pub port_addresses: BTreeSet<PortAddress>,
}

/// `IP:PUBLISHED:TARGET[/udp]`: a port in host mode listens at this address. A `published` of 0 is any port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortAddress {
    pub ip: IpAddr,
    pub published: u16,
    pub target: u16,
    pub protocol: Protocol,
}

/// `SOURCE[:TARGET][:ACCESS]`, as in `docker run --device`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// A device on the node, a link to one, or a directory of them.
    pub source: String,
    pub target: String,
    /// Some of `rwm`, in that order.
    pub access: String,
}

impl HostAccess {
    /// `labels` are those of a service. One that cannot be read gives nothing.
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        Self {
            devices: DEVICES.of(labels),
            is_privileged: PRIVILEGED.of(labels),
            shm_bytes: SHM_SIZE.of(labels),
            port_addresses: PORT_ADDRESSES.of(labels),
        }
    }

    /// Replaces the labels, in the form that all of skep's commands write.
    pub fn write_to(&self, labels: &mut BTreeMap<String, String>) {
        let devices = self.devices.iter().map(Device::to_string).collect::<Vec<_>>().join(",");
        let addresses = self.port_addresses.iter().map(PortAddress::to_string).collect::<Vec<_>>().join(",");
        let values = [
            Some(devices).filter(|text| !text.is_empty()),
            self.is_privileged.then(|| "true".to_owned()),
            self.shm_bytes.map(|bytes| bytes.to_string()),
            Some(addresses).filter(|text| !text.is_empty()),
        ];
        for (key, value) in [DEVICES.key, PRIVILEGED.key, SHM_SIZE.key, PORT_ADDRESSES.key].into_iter().zip(values) {
            labels.remove(key);
            labels.extend(value.map(|value| (key.to_owned(), value)));
        }
    }

    /// In place of one with the same target.
    pub fn add(&mut self, device: Device) {
        self.devices.retain(|other| other.target != device.target);
        self.devices.push(device);
        self.devices.order_by(|one, other| one.target.cmp(&other.target));
    }
}

impl Device {
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_access = |text: &str| !text.is_empty() && text.len() <= 3 && text.chars().all(|c| "rwm".contains(c));
        let (paths, access) = text.rsplit_once(':').filter(|(_, last)| is_access(last)).unwrap_or((text, "rwm"));
        // The names in `/dev/serial/by-path` have colons.
        let (source, target) = paths.find(":/").map_or((paths, paths), |at| (&paths[..at], &paths[at + 1..]));
        let is_path = |path: &&str| {
            path.starts_with('/')
                && path.len() <= MAX_PATH_BYTES
                && !path.contains(|c: char| c == ',' || c.is_control())
        };
        // As in `:ro`, which would else become part of a path.
        let has_wrong_access = target.rsplit_once(':').is_some_and(|(_, last)| last.chars().all(char::is_alphabetic));
        if ![source, target].iter().all(is_path) || target.contains(":/") || has_wrong_access {
            return Err(format!(
                "{text:.140?} is no device: write /dev/NAME[:/dev/NAME][:rwm], with at most {MAX_PATH_BYTES} bytes in a path"
            ));
        }
        let [source, target] = [source, target].map(|path| clean(path).to_string_lossy().into_owned());
        Ok(Self { source, target, access: "rwm".chars().filter(|letter| access.contains(*letter)).collect() })
    }
}

impl PortAddress {
    fn parse(text: &str) -> Option<Self> {
        let (numbers, name) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = PROTOCOLS.into_iter().find(|(own, _)| *own == name)?.1;
        let (address, target) = numbers.rsplit_once(':')?;
        let address: SocketAddr = address.parse().ok()?;
        Some(Self { ip: address.ip(), published: address.port(), target: target.parse().ok()?, protocol })
    }

    /// `port` is one of a spec, or one that its node has given a number.
    pub fn is_for(&self, port: &PortConfig) -> bool {
        let is_same = (u32::from(self.target), self.protocol) == (port.target_port, port.protocol);
        is_same && port.publish_mode == PublishMode::Host && [0, port.published_port].contains(&self.published.into())
    }
}

impl fmt::Display for PortAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", SocketAddr::new(self.ip, self.published), self.target)?;
        for (name, protocol) in PROTOCOLS.into_iter().skip(1) {
            if protocol == self.protocol {
                write!(f, "/{name}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.source)?;
        if self.target != self.source {
            write!(f, ":{}", self.target)?;
        }
        if self.access != "rwm" {
            write!(f, ":{}", self.access)?;
        }
        Ok(())
    }
}

/// The sources of all devices that these services ask for.
pub fn paths<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    specs.flat_map(|spec| HostAccess::of(&spec.annotations.labels).devices).map(|device| device.source).collect()
}

pub fn parse_addresses(text: &str) -> Result<BTreeSet<PortAddress>, String> {
    let all: Option<_> = text.split(',').map(|text| PortAddress::parse(text.trim())).collect();
    all.ok_or_else(|| "it must be a list of IP:PUBLISHED:TARGET, such as 127.0.0.1:8080:80".into())
}

pub fn parse_list(text: &str) -> Result<Vec<Device>, String> {
    let mut access = HostAccess::default();
    for (count, device) in text.split(',').map(str::trim).enumerate() {
        access.add(Device::parse(device)?);
        if access.devices.len() <= count || count >= MAX_DEVICES {
            return Err(format!("it takes at most {MAX_DEVICES} devices, each with a target of its own"));
        }
    }
    Ok(access.devices)
}

const PROTOCOLS: [(&str, Protocol); 3] = [("tcp", Protocol::Tcp), ("udp", Protocol::Udp), ("sctp", Protocol::Sctp)];
const MAX_DEVICES: usize = 32;
const MAX_PATH_BYTES: usize = 160;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_the_labels_has_one_written_form() {
        let check = |key: &str, value: &str| {
            let mut labels = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            crate::types::labels::check(&labels).ok()?;
            let access = HostAccess::of(&labels);
            access.write_to(&mut labels);
            assert_eq!(HostAccess::of(&labels), access);
            Some(labels.remove(key).unwrap_or_default())
        };
        for (value, written) in [
            ("/dev/b:/dev/b:mwr, /dev//a:r", Some("/dev/a:r,/dev/b")),
            ("/dev/serial/by-path/pci-0:1.0:/dev/x", Some("/dev/serial/by-path/pci-0:1.0:/dev/x")),
            ("/dev/a:/dev/x,/dev/b:/dev/x", None),
            ("nvidia.com/gpu=all", None),
            ("", None),
        ] {
            assert_eq!(check(DEVICES.key, value).as_deref(), written, "{value}");
        }
        let addresses = ["[::1]:53:53/udp, 127.0.0.1:0:80/tcp", "127.0.0.1:80"].map(|it| check(PORT_ADDRESSES.key, it));
        assert_eq!(addresses, [Some("127.0.0.1:0:80,[::1]:53:53/udp".into()), None]);
        assert_eq!(["True", "false"].map(|it| check(PRIVILEGED.key, it)), [Some("true".into()), Some(String::new())]);
        assert_eq!(
            ["1024", "1k", "1 KiB", "1kb"].map(|it| check(SHM_SIZE.key, it)),
            [(); 4].map(|()| Some("1024".into()))
        );
        assert_eq!(["0", "-1", "1x", "m", "99999999999t"].map(|it| check(SHM_SIZE.key, it)), [const { None }; 5]);
    }
}
