//! Parses and applies `--network`, `--network-add` and `--network-rm`. A flag has the name of a network, and a spec has
//! its id.

use skep_base::types::ObjectId;
use skep_base::types::object::{NetworkAttachmentConfig, ServiceSpec};
use skep_base::types::workload::network::BRIDGE_NETWORK;
use skep_deploy::command::exit::Failure;
use skep_deploy::syntax::values::{fields, pair};
use skep_manager::settings::warnings::BRIDGE_WITH_OTHERS;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkFlag {
    pub(super) name: String,
    /// The aliases and driver options. Its `target` is not set, because the id of the network is looked up later.
    pub(super) attachment: NetworkAttachmentConfig,
}

/// Parses `NAME`, or `name=NAME[,alias=A]...[,driver-opt=K=V]...`.
pub fn parse(text: &str) -> Result<NetworkFlag, String> {
    let mut flag = NetworkFlag::default();
    if text.contains('=') {
        for (key, value) in fields(text)? {
            let value = value.ok_or_else(|| format!("{key} needs a value"))?;
            match key.as_str() {
                "name" => flag.name = value,
                "alias" => flag.attachment.aliases.push(value),
                "driver-opt" => flag.attachment.driver_options.extend([pair(&value)?]),
                _ => return Err(format!("unknown field {key}; the fields are name, alias and driver-opt")),
            }
        }
    } else {
        text.clone_into(&mut flag.name);
    }
    if flag.name.is_empty() { Err("expected NAME or name=NAME[,alias=ALIAS]".to_owned()) } else { Ok(flag) }
}

/// Removes networks from `spec`, and then adds networks. `find` returns the id for a name. A network that is added
/// again gets the new aliases. The network `bridge` is skipped, because a spec never lists it.
///
/// Returns warnings, such as one for each removal that has matched nothing.
pub fn apply(
    spec: &mut ServiceSpec,
    removed: &[String],
    added: &[NetworkFlag],
    mut find: impl FnMut(&str) -> Result<ObjectId, Failure>,
) -> Result<Vec<String>, Failure> {
    let networks = &mut spec.task.networks;
    let mut warnings = Vec::new();
    for name in removed.iter().filter(|name| *name != BRIDGE_NETWORK) {
        let id = find(name)?;
        if networks.extract_if(.., |network| network.target == id).count() == 0 {
            warnings.push(format!("--network-rm {name}: the service has no such entry"));
        }
    }
    for flag in added.iter().filter(|flag| flag.name != BRIDGE_NETWORK) {
        let attachment = NetworkAttachmentConfig { target: find(&flag.name)?, ..flag.attachment.clone() };
        match networks.iter_mut().find(|network| network.target == attachment.target) {
            Some(old) => *old = attachment,
            None => networks.push(attachment),
        }
    }
    if !networks.is_empty() && added.iter().any(|flag| flag.name == BRIDGE_NETWORK) {
        warnings.push(BRIDGE_WITH_OTHERS.to_owned());
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_removed_added_and_replaced_by_id() -> Result<(), Box<dyn std::error::Error>> {
        let mut spec = ServiceSpec::default();
        let mut edit = |removed: &[&str], added: &[&str]| {
            let removed: Vec<String> = removed.iter().map(|name| (*name).to_owned()).collect();
            let added = added.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
            apply(&mut spec, &removed, &added, |name| Ok(ObjectId(name.len() as u128)))
                .map_err(|failure| failure.message)
        };
        assert!(edit(&["bridge"], &["bridge"])?.is_empty());
        assert!(edit(&[], &["a", "name=bb,alias=old"])?.is_empty());
        assert_eq!(edit(&[], &["bridge"])?, [BRIDGE_WITH_OTHERS]);
        let warnings = edit(&["a", "ccc"], &["name=bb,alias=x,alias=y,driver-opt=k=v"])?;
        assert_eq!(warnings, ["--network-rm ccc: the service has no such entry"]);
        for text in ["", "alias=a", "name=a,ip=10.0.0.2", "name=a,alias"] {
            assert!(edit(&[], &[text]).is_err(), "{text}");
        }
        let aliases = vec!["x".into(), "y".into()];
        let driver_options = [("k".into(), "v".into())].into();
        let expected = NetworkAttachmentConfig { target: ObjectId(2), aliases, driver_options, addresses: Vec::new() };
        assert_eq!(spec.task.networks, [expected]);
        Ok(())
    }
}
