//! Converts the keys that put files into a service's containers: `volumes`, `secrets` and `configs`.

use super::{Converter, undeclared};
use crate::stack::fields::{self, Fields};
use crate::stack::node::Node;
use crate::syntax::mounts::{CONSISTENCIES, PROPAGATIONS, set_recursion};
use crate::syntax::values::{self, choice};
use skep_base::codec::envelope;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{BindOptions, FileTarget, Mount, MountKind, TmpfsOptions, VolumeOptions};
use skep_base::types::{Kind, Status};
use skep_manager::settings::limits::MAX_SPEC_BYTES;

impl Converter<'_> {
    /// Reads a service's `volumes`.
    ///
    /// Each mount gets its own copy of its volume's options, so a short list can grow very large. The total size is
    /// therefore checked after each mount.
    pub(super) fn mounts(&mut self, service: &mut Fields) -> Result<Vec<Mount>, Status> {
        let mut bytes = 0;
        service.list("volumes", |item| {
            let mount = self.mount(item)?;
            bytes += envelope::encoded_len(&mount);
            if bytes > MAX_SPEC_BYTES {
                let why = format!("the mounts alone exceed the limit of {MAX_SPEC_BYTES} bytes for a spec");
                return Err(item.error(why).with_hint("use fewer mounts, labels and driver options"));
            }
            Ok(mount)
        })
    }

    /// Reads one item of a service's `volumes`, in long form.
    fn mount(&mut self, node: &Node) -> Result<Mount, Status> {
        fields::read(node, |fields| {
            let type_node = fields.require("type")?;
            let mut source = fields.text("source")?;
            let kind = match type_node.text()? {
                "volume" => MountKind::Volume(self.volume_options(node, &mut source, fields)?),
                "bind" => {
                    if source.is_empty() {
                        return Err(node.error("a bind mount needs a source"));
                    }
                    let options = fields.nested("bind", |bind| self.bind_options(bind))?;
                    MountKind::Bind(options.unwrap_or_default())
                }
                "tmpfs" => {
                    if !source.is_empty() {
                        return Err(node.error("a tmpfs mount has no source"));
                    }
                    let options = fields.nested("tmpfs", tmpfs_options)?;
                    MountKind::Tmpfs(options.unwrap_or_default())
                }
                "npipe" => MountKind::Npipe,
                "image" => {
                    return Err(type_node.error(NOT_SUPPORTED).with_hint("copy the files into the service's image"));
                }
                "cluster" => return Err(type_node.error(NOT_SUPPORTED).with_hint("use type: volume")),
                _ => return Err(type_node.error("expected volume, bind, tmpfs or npipe")),
            };
            Ok(Mount {
                kind,
                source,
                target: fields.require("target")?.text()?.to_owned(),
                read_only: fields.flag("read_only")?,
                consistency: fields.parse("consistency", |text| choice(text, &CONSISTENCIES))?.unwrap_or_default(),
            })
        })
    }

    /// Returns the options of a volume mount.
    ///
    /// `source` comes in as the volume's key in the file, and is changed to the volume's name in the swarm. For an
    /// anonymous volume, `source` stays empty and only its labels count.
    fn volume_options(&mut self, at: &Node, source: &mut String, fields: &mut Fields) -> Result<VolumeOptions, Status> {
        let mount_options = fields.nested("volume", |volume_fields| {
            let no_copy = volume_fields.flag("nocopy")?;
            let subpath = volume_fields.text("subpath")?;
            Ok((no_copy, subpath, volume_fields.pairs("labels")?))
        })?;
        let (no_copy, subpath, mut labels) = mount_options.unwrap_or_default();

        let is_anonymous = source.is_empty();
        if is_anonymous {
            if no_copy || !subpath.is_empty() {
                self.warnings.remark(&at.location, "nocopy and subpath have no effect on a volume without a name");
            }
            return Ok(VolumeOptions { labels, ..VolumeOptions::default() });
        }

        let Some(volume) = self.volumes.get_mut(source) else {
            let hint = "add it to the top-level volumes, or begin a path with ./";
            return Err(undeclared(at, "volume", source).with_hint(hint));
        };
        volume.is_used = true;
        source.clone_from(&volume.name);
        // The labels of the top-level volume win, because they include that of the stack.
        labels.extend(volume.options.labels.clone());
        Ok(VolumeOptions { no_copy, subpath, labels, ..volume.options.clone() })
    }

    /// Returns the name and the target of each secret or config of a service, sorted by name.
    pub(super) fn references(
        &mut self,
        kind: Kind,
        key: &'static str,
        service: &mut Fields,
    ) -> Result<Vec<(String, FileTarget)>, Status> {
        let mut references = Vec::new();
        for item in service.list(key, Ok)? {
            let reference = fields::read(item, |item_fields| self.reference(kind, item_fields))?;
            references.push(reference);
        }
        references.order_by(|(name, _), (other_name, _)| name.cmp(other_name));
        Ok(references)
    }

    /// Reads one item of a service's `secrets` or `configs`, and marks that secret or config as used. Returns its name
    /// in the swarm, and the name, owner and mode of its file in the container.
    fn reference(&mut self, kind: Kind, fields: &mut Fields) -> Result<(String, FileTarget), Status> {
        let source = fields.require("source")?;
        let key = source.text()?;
        let declaration = (kind, key.to_owned());
        let Some(definition) = self.data.get(&declaration) else {
            return Err(undeclared(source, kind.name(), key));
        };
        let name = definition.name.clone();

        let or_default = |text: String, default: &str| if text.is_empty() { default.to_owned() } else { text };
        let mode_node = fields.get("mode");
        let target = FileTarget {
            name: or_default(fields.text("target")?, key),
            uid: or_default(fields.text("uid")?, "0"),
            gid: or_default(fields.text("gid")?, "0"),
            mode: match mode_node {
                Some(node) => file_mode(node, 0o777)?,
                None => 0o444,
            },
        };
        // These decimal numbers are probably common octal modes whose leading 0 was forgotten.
        if let Some(node) = mode_node
            && [400, 440, 444, 500].contains(&target.mode)
        {
            let mode = target.mode;
            self.warnings.add(&node.location, format!("{mode} is decimal and means 0{mode:o}; octal is 0{mode}"));
        }
        self.used.insert(declaration);
        Ok((name, target))
    }

    fn bind_options(&mut self, fields: &mut Fields) -> Result<BindOptions, Status> {
        fields.ignore(&["selinux"], self.warnings);
        let mut options = BindOptions {
            propagation: fields.parse("propagation", |text| choice(text, &PROPAGATIONS))?.unwrap_or_default(),
            create_mountpoint: fields.flag("create_host_path")?,
            ..BindOptions::default()
        };
        fields.parse("recursive", |text| set_recursion(&mut options, text))?;
        Ok(options)
    }
}

fn tmpfs_options(fields: &mut Fields) -> Result<TmpfsOptions, Status> {
    let size_bytes = fields.parse("size", values::bytes)?.unwrap_or_default();
    let mode = match fields.get("mode") {
        Some(node) => file_mode(node, 0o7777)?,
        None => 0,
    };
    Ok(TmpfsOptions { size_bytes, mode, ..TmpfsOptions::default() })
}

/// Reads a file mode, which must not exceed `largest`. A number with a leading 0 is octal, even in quotes. Any other
/// number is decimal.
fn file_mode(node: &Node, largest: u32) -> Result<u32, Status> {
    // `Node::integer` takes every quoted number as decimal, so the quotes are dropped first.
    let unquoted = node.with_plain(node.text()?);
    match unquoted.integer::<u32>() {
        Ok(mode) if mode <= largest => Ok(mode),
        _ => Err(node.error(format!("expected an octal number from 0 to 0{largest:o}, with its leading 0"))),
    }
}

const NOT_SUPPORTED: &str = "this type of mount is not supported";
