//! Builds and pushes the images of a stack, and puts their digests into its specs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::builder::{Builder, LocalImage};
use super::push::{PushedName, Pusher};
use crate::command::context::CommandContext;
use crate::command::error::cannot;
use crate::command::exit::Failure;
use crate::command::progress::Board;
use crate::command::ui::{Text, Ui};
use crate::queries::{read_history, services_of, swarm};
use crate::stack::images::{Declared, image_of};
use crate::stack::{BuildSecret, BuiltImage, Stack};
use skep_base::image::platform::Platform;
use skep_base::types::Code;
use skep_base::types::object::{Node, ServiceSpec};
use skep_base::types::size::binary_size;
use skep_base::types::workload::image::added_digest;
use skep_base::types::workload::pushed::{self, PushedImage, Version};
use skep_base::types::workload::volumes::system::volume_targets;
use skep_manager::constraint::Constraint;
use skep_manager::constraint::platforms::of_node;

/// How `skep up` gets the images of the services that have `build`.
pub struct BuildOptions {
    /// Nothing is built, and the services keep the images that are deployed.
    pub no_build: bool,
    /// The program that builds. With `None` it is Docker, or else Podman.
    pub program: Option<String>,
    /// The images are built, but not pushed.
    pub is_dry_run: bool,
    pub is_quiet: bool,
    /// The builder's output is printed as it comes, and not only after a failure.
    pub is_verbose: bool,
}

/// The images that a stack has got. Dropping this cancels what the engine still does for the next deploy.
pub struct Provided {
    /// A JSON object for each image.
    pub rows: Vec<Value>,
    busy_builder: Option<Builder>,
}

impl Provided {
    fn new(rows: Vec<Value>, builder: Option<Builder>) -> Self {
        Self { rows, busy_builder: builder.filter(|builder| builder.priming.is_running()) }
    }

    /// Waits until the engine is ready for the next deploy. Call this after a deploy has succeeded.
    pub fn finish(self, ui: &Ui) {
        if let Some(builder) = self.busy_builder {
            ui.set_activity("deployed; Docker compresses the new layers to speed up the next deploy");
            builder.priming.wait();
        }
    }
}

/// The images of a stack that have the same `build`, and are therefore built once.
struct BuildGroup {
    images: Vec<BuiltImage>,
    /// For each of `images`, its name and the versions that were pushed under that name.
    names: Vec<PushedName>,
    /// The platforms to build for.
    platforms: Vec<String>,
    /// The built image for each of `platforms`. The list is empty if `--no-build` reuses a pushed version.
    local: Vec<LocalImage>,
}

/// Gives an image to each service of `stack` that has `build`, and puts the image's digest into the service's spec.
pub fn provide(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &BuildOptions,
    board: &mut Board,
) -> Result<Provided, Failure> {
    if options.no_build {
        reuse_images(context, stack, options, board)
    } else {
        build_and_push(context, stack, options, board)
    }
}

/// Builds and pushes the images of `stack`. All images are built before the first is pushed, so a build that fails
/// changes nothing.
fn build_and_push(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &BuildOptions,
    board: &mut Board,
) -> Result<Provided, Failure> {
    let mut groups = group_by_build(context, stack)?;
    if groups.is_empty() {
        return Ok(Provided::new(Vec::new(), None));
    }
    choose_platforms(context, stack, &mut groups)?;
    let builder = build_all(&mut groups, &stack.name, options, board, &context.ui)?;

    let mut rows = Vec::new();
    for group in &groups {
        let group_rows = group.push(context, stack, &builder, options, board)?;
        rows.extend(group_rows);
    }
    Ok(Provided::new(rows, Some(builder)))
}

/// Handles `--no-build`. An image that was never pushed is taken from the engine on this machine, and is pushed now.
/// For any other image, one of its pushed versions is used.
fn reuse_images(
    context: &mut CommandContext,
    stack: &mut Stack,
    options: &BuildOptions,
    board: &mut Board,
) -> Result<Provided, Failure> {
    let mut groups = group_each_alone(context, stack)?;
    // There is a builder whenever at least one image was never pushed.
    let builder = take_existing_images(&mut groups, options)?;
    let deployed = Deployed::read(context, &stack.name)?;

    let mut rows = Vec::new();
    for group in &groups {
        let group_rows = match &builder {
            Some(builder) if !group.was_pushed() => group.push(context, stack, builder, options, board)?,
            _ => deployed.use_pushed_versions(stack, &group.images[0], &group.names[0].versions, board),
        };
        rows.extend(group_rows);
    }
    Ok(Provided::new(rows, builder))
}

/// Builds the images of all `groups` in order, and returns the builder whose engine now holds those images.
fn build_all(
    groups: &mut [BuildGroup],
    stack: &str,
    options: &BuildOptions,
    board: &mut Board,
    ui: &Ui,
) -> Result<Builder, Failure> {
    let builder = Builder::find(options.program.as_deref())?;

    // Check all groups before the first build, so that a mistake shows at once.
    for group in &*groups {
        group.check(&builder, ui).map_err(cannot("build", &group.keys()))?;
    }

    // Each build is given the groups that were built before it, because its Dockerfile may name their images in `FROM`.
    board.begin(&format!("building the images of {stack}"));
    let mut built_groups: Vec<&BuildGroup> = Vec::new();
    for group in groups.iter_mut() {
        group.build(&builder, &built_groups, board, ui)?;
        built_groups.push(group);
    }

    // An image may be built for several platforms, but its name in the engine refers to only one of them. Choose this
    // machine's platform, so that the user can run the image here.
    for group in &*groups {
        group.retag_for(&builder, &Platform::own())?;
    }
    Ok(builder)
}

/// Handles `--no-build`: if an image was never pushed, it is taken from the engine on this machine. Returns the
/// builder, or `None` if every image was pushed before.
fn take_existing_images(groups: &mut [BuildGroup], options: &BuildOptions) -> Result<Option<Builder>, Failure> {
    let mut builder = None;
    for group in groups {
        if group.was_pushed() {
            continue;
        }
        // Look for an engine only when one is needed. If there is none, `take_existing` reports the missing image.
        if builder.is_none() {
            builder = Builder::find(options.program.as_deref()).ok();
        }
        group.take_existing(builder.as_ref())?;
    }
    Ok(builder)
}

/// The services of a stack as they are deployed now. With `--no-build` they keep their images.
struct Deployed {
    specs: Vec<ServiceSpec>,
    /// The time at which the stack's last deploy or rollback began, or 0 if it has no revisions.
    began_ms: u64,
}

impl Deployed {
    fn read(context: &mut CommandContext, stack: &str) -> Result<Self, Failure> {
        let specs = services_of(context, Some(stack))?.into_iter().map(|summary| summary.service.spec).collect();
        let history = read_history(context, stack)?;
        // The image of a refused deploy must not pass for one that a person has pushed since the last revision.
        let began = history.revisions.last().map(|revision| revision.began).max(history.built_at);
        let began_ms = began.unwrap_or_default().0;
        Ok(Self { specs, began_ms })
    }

    /// Chooses a pushed version for each service of `image`, and returns a JSON object for each chosen version.
    /// `versions` is sorted newest first.
    fn use_pushed_versions(
        &self,
        stack: &mut Stack,
        image: &BuiltImage,
        versions: &[Version],
        board: &mut Board,
    ) -> Vec<Value> {
        // The services may get different versions, so group them by the index of their version in `versions`.
        let mut services_by_index = BTreeMap::<usize, Vec<String>>::new();
        for service in &image.services {
            let index = self.choose_version(service, image, versions, board);
            services_by_index.entry(index).or_default().push(service.clone());
        }

        let mut rows = Vec::new();
        for (index, services) in services_by_index {
            let version = &versions[index];
            let image_of_services = BuiltImage { services, ..image.clone() };
            stack.use_image(&image_of_services, Some(&version.digest));
            rows.push(row(&image_of_services, version, 0));
        }
        rows
    }

    /// Returns the index in `versions` of the version that `service` gets, and explains the choice on `board`.
    /// `versions` is sorted newest first.
    fn choose_version(&self, service: &str, image: &BuiltImage, versions: &[Version], board: &mut Board) -> usize {
        const NEWEST: usize = 0;

        let running_index = self.running_or_shared_version(service, image, versions);
        let is_newest_pushed_since_deploy = versions[NEWEST].pushed_ms > self.began_ms;
        match running_index {
            Some(NEWEST) => NEWEST,
            // The service keeps its older version, because the newest version may have been rolled back.
            Some(older_index) if !is_newest_pushed_since_deploy => {
                board.report(&[service], "keeps the deployed image, and not the one that was pushed last");
                older_index
            }
            // The newest version was pushed after the last deploy, or no service runs a pushed version yet.
            Some(_) | None => {
                board.report(&[service], "gets the image that was pushed last");
                NEWEST
            }
        }
    }

    /// Returns the index in `versions` of the version that `service` runs. A service that runs none of them, such as a
    /// new one, gets the version that another service of `image` runs.
    fn running_or_shared_version(&self, service: &str, image: &BuiltImage, versions: &[Version]) -> Option<usize> {
        if let Some(own_index) = self.running_version(service, image, versions) {
            return Some(own_index);
        }
        image.services.iter().find_map(|other| self.running_version(other, image, versions))
    }

    /// Returns the index in `versions` of the version that `service` runs, if it runs one of them.
    fn running_version(&self, service: &str, image: &BuiltImage, versions: &[Version]) -> Option<usize> {
        let spec = self.specs.iter().find(|spec| spec.annotations.name == service)?;
        let digest = added_digest(&image.name, image_of(spec))?;
        versions.iter().position(|version| version.digest == digest)
    }
}

/// Returns the object that `skep up --json` prints for an image.
fn row(image: &BuiltImage, version: &Version, sent_bytes: u64) -> Value {
    json!({
        "name": image.name,
        "digest": version.digest,
        "platforms": version.platforms,
        "services": image.services,
        "sent_bytes": sent_bytes,
    })
}

/// Groups the images of a stack by their `build`. The groups have no platforms yet.
fn group_by_build(context: &mut CommandContext, stack: &Stack) -> Result<Vec<BuildGroup>, Failure> {
    let mut groups = Vec::<BuildGroup>::new();
    for image in stack.images.clone() {
        let pushed_name = read_pushed_name(context, &image.name)?;
        match groups.iter_mut().find(|group| group.images[0].build == image.build) {
            Some(group) => {
                group.images.push(image);
                group.names.push(pushed_name);
            }
            None => groups.push(BuildGroup::new(image, pushed_name)),
        }
    }
    Ok(groups)
}

/// Returns a separate group for each image of a stack, for `--no-build`.
fn group_each_alone(context: &mut CommandContext, stack: &Stack) -> Result<Vec<BuildGroup>, Failure> {
    let mut groups = Vec::new();
    for image in &stack.images {
        let pushed_name = read_pushed_name(context, &image.name)?;
        groups.push(BuildGroup::new(image.clone(), pushed_name));
    }
    Ok(groups)
}

/// Reads the versions that were pushed under the image name `name`.
fn read_pushed_name(context: &mut CommandContext, name: &str) -> Result<PushedName, Failure> {
    let lookup = context.client.record::<PushedImage>(&pushed::key(name), false, context.timeout);
    let versions = match lookup.map_err(cannot("look up", name))? {
        Some(record) => record.value.versions,
        None => Vec::new(),
    };
    Ok(PushedName { name: name.to_owned(), versions })
}

/// Sets the platforms that each group is built for. They come from `build.platforms` in the Compose file. Without that
/// key, they are the platforms of the nodes that could run the group's services.
fn choose_platforms(context: &mut CommandContext, stack: &mut Stack, groups: &mut [BuildGroup]) -> Result<(), Failure> {
    let nodes = swarm(context).nodes()?;

    for group in groups {
        let node_platforms = platforms(&group.service_specs(stack), &nodes);

        // All images of a group have the same `build`, so the first stands for all.
        let BuiltImage { key, build, .. } = &group.images[0];
        let file_names_no_platforms = build.platforms.is_empty();
        if file_names_no_platforms {
            group.platforms = node_platforms.into_iter().collect();
        } else {
            group.platforms = build.platforms.clone();
        }
        if group.platforms.is_empty() {
            let failure = Failure::refused(Code::FailedPrecondition, "no node has reported its platform");
            return Err(cannot("build", key)(failure.with_hint("name one in build.platforms")));
        }
    }
    Ok(())
}

/// Returns the platforms of the nodes that meet the constraints of one of `specs`. If no node does, it returns the
/// platforms of all nodes.
///
/// A node that is down or drained counts too, because it may come back. Leaving it out would change the image's set of
/// platforms, and with it the digest, so all tasks would be replaced.
fn platforms(specs: &[&ServiceSpec], nodes: &[Node]) -> BTreeSet<String> {
    let suitable_nodes = nodes.iter().filter(|node| specs.iter().any(|spec| meets_constraints(node, spec)));
    let suitable_platforms: BTreeSet<String> = suitable_nodes.filter_map(platform).collect();
    if suitable_platforms.is_empty() {
        return nodes.iter().filter_map(platform).collect();
    }
    suitable_platforms
}

fn meets_constraints(node: &Node, spec: &ServiceSpec) -> bool {
    Constraint::of(&spec.task).iter().all(|constraint| constraint.holds(node))
}

fn platform(node: &Node) -> Option<String> {
    of_node(node).map(|platform| platform.to_string())
}

/// Returns the sorted names of the services that run one of `images`.
fn service_names(images: &[BuiltImage]) -> Vec<&str> {
    let names: BTreeSet<&str> = images.iter().flat_map(|image| &image.services).map(String::as_str).collect();
    names.into_iter().collect()
}

impl BuildGroup {
    fn new(image: BuiltImage, name: PushedName) -> Self {
        Self { images: vec![image], names: vec![name], platforms: Vec::new(), local: Vec::new() }
    }

    /// Returns whether the swarm has any version of the group's first image.
    fn was_pushed(&self) -> bool {
        !self.names[0].versions.is_empty()
    }

    /// Lists the keys of the services that have the group's `build`, for an error.
    fn keys(&self) -> String {
        let keys: Vec<&str> = self.images.iter().map(|image| image.key.as_str()).collect();
        keys.join(", ")
    }

    /// Returns the specs of the services in `stack` that run an image of this group.
    fn service_specs<'a>(&self, stack: &'a mut Stack) -> Vec<&'a ServiceSpec> {
        let mut specs: Vec<&ServiceSpec> = Vec::new();
        for spec in stack.specs_mut() {
            if self.images.iter().any(|image| image.services.contains(&spec.annotations.name)) {
                specs.push(spec);
            }
        }
        specs
    }

    /// Checks that the build's directory and secret files exist, and that the builder supports its options. This runs
    /// before any build starts, so that a mistake shows at once.
    fn check(&self, builder: &Builder, ui: &Ui) -> Result<(), Failure> {
        let build = &self.images[0].build;
        let missing = |what: String| {
            Failure::refused(Code::NotFound, what).with_hint("paths are relative to the first Compose file")
        };
        if build.directory().is_some_and(|context| !context.is_dir()) {
            return Err(missing(format!("its context {} is no directory", build.context)));
        }
        for (id, secret) in &build.secrets {
            if let BuildSecret::File(path) = secret
                && !std::path::Path::new(path).exists()
            {
                return Err(missing(format!("the file {path} of the secret {id} does not exist")));
            }
        }
        for warning in builder.check(build)? {
            ui.warn(&warning);
        }
        Ok(())
    }

    /// Returns the names of the image on this machine. The Dockerfile of a later service may name one of them in
    /// `FROM`.
    fn local_names(&self) -> Vec<String> {
        let mut names = vec![self.images[0].name.clone()];
        for image in &self.images {
            // A name with a digest cannot be used as a tag.
            let has_digest = image.local_name.contains('@');
            if image.is_named && !has_digest {
                names.push(image.local_name.clone());
            }
        }
        names
    }

    /// Points the local names at the built image that suits `platform` best. In an engine, a name refers to the image
    /// of only one platform at a time.
    fn retag_for(&self, builder: &Builder, platform: &Platform) -> Result<(), Failure> {
        let has_several_platforms = self.local.len() > 1;
        if !has_several_platforms {
            return Ok(());
        }

        // A lower rank suits `platform` better. An image without a rank does not run there.
        let mut runnable_images = Vec::new();
        for (image_platform, image) in self.platforms.iter().zip(&self.local) {
            if let Some(rank) = platform.rank(&Platform::parse(image_platform)) {
                runnable_images.push((rank, image));
            }
        }
        let Some((_, best_image)) = runnable_images.into_iter().min_by_key(|(rank, _)| *rank) else { return Ok(()) };

        for name in self.local_names() {
            builder.add_tag(best_image, &name)?;
        }
        Ok(())
    }

    /// Builds the image for each platform. The Dockerfile may name the images of `built_groups` in `FROM`. If a build
    /// fails, the end of its output is printed, unless it was printed already.
    fn build(&mut self, builder: &Builder, built_groups: &[&Self], board: &mut Board, ui: &Ui) -> Result<(), Failure> {
        let first_image = &self.images[0];
        let keys = self.keys();
        let services = service_names(&self.images);
        let local_names = self.local_names();
        let tags: Vec<&str> = local_names.iter().map(String::as_str).collect();

        for platform in &self.platforms {
            let heading = format!("{}: output of the build for {platform}", services.join(", "));
            board.work(&services, &format!("building for {platform}"));
            if board.is_verbose() {
                ui.note(&heading);
            }
            // Make the name of each possible base image refer to its build for this platform.
            for base in built_groups {
                base.retag_for(builder, &Platform::parse(platform)).map_err(cannot("build", &keys))?;
            }
            let show_line = |line: &str| {
                board.work(&services, &format!("building: {}", line.trim()));
                if board.is_verbose() {
                    let mut text = Text::new();
                    text.quote([line]);
                    ui.note(text);
                }
            };
            match builder.build(&first_image.build, platform, &tags, show_line) {
                Ok(image) => self.local.push(image),
                Err(failed_build) => {
                    board.clear();
                    let mut text = Text::new();
                    if !board.is_verbose() {
                        text.line(&heading);
                        text.quote(&failed_build.last_lines);
                    }
                    ui.notify(&json!({ "service": first_image.services[0], "log": failed_build.last_lines }), text);
                    return Err(cannot("build", &keys)(failed_build.failure));
                }
            }
        }
        board.report(&services, "built");
        Ok(())
    }

    /// Pushes the built images to the managers, and gives the services their digest. Returns a JSON object for each
    /// name.
    fn push(
        &self,
        context: &mut CommandContext,
        stack: &mut Stack,
        builder: &Builder,
        options: &BuildOptions,
        board: &mut Board,
    ) -> Result<Vec<Value>, Failure> {
        let services = service_names(&self.images);
        let keys = self.keys();
        let show = &mut |state: String| board.work(&services, &state);
        let mut pusher = Pusher { context, builder, is_dry_run: options.is_dry_run, show };
        let mut pushed_version = pusher.push(&self.local, &self.names).map_err(cannot("push the image of", &keys))?;

        // Show what was sent.
        let size_bytes = pushed_version.version.blobs.iter().map(|blob| blob.size).sum();
        let state = if !pushed_version.is_new {
            "the swarm already has this image".to_owned()
        } else if options.is_dry_run {
            "the image would be pushed".to_owned()
        } else {
            format!("pushed {} of {}", binary_size(pushed_version.sent_bytes), binary_size(size_bytes))
        };
        board.report(&services, &state);

        // Give the services the digest, and tell the stack which platforms and volumes the image declares.
        let declared = Declared {
            platforms: pushed_version.version.platforms.iter().map(|platform| Platform::parse(platform)).collect(),
            volumes: Some(volume_targets(&self.local[0].volumes)),
        };
        let mut rows = Vec::new();
        for image in &self.images {
            let reference = stack.use_image(image, Some(&pushed_version.version.digest));
            stack.known_images.insert(reference, declared.clone());
            // The bytes were sent once, so only the first name reports them.
            let sent_bytes = std::mem::take(&mut pushed_version.sent_bytes);
            rows.push(row(image, &pushed_version.version, sent_bytes));
        }
        Ok(rows)
    }

    /// Uses an image from the local engine instead of building one. It looks first for the name in the service's
    /// `image` key, and then for the name under which skep pushes the image.
    fn take_existing(&mut self, builder: Option<&Builder>) -> Result<(), Failure> {
        let BuiltImage { key, name, local_name, .. } = &self.images[0];
        let mut found = None;
        if let Some(builder) = builder {
            // The second argument only names the temporary tag that the image gets.
            found = builder.existing(local_name, name).or_else(|| builder.existing(name, name));
        }
        let Some(image) = found else {
            let why = format!("no image was pushed for {key}, and this machine has no image {local_name}");
            return Err(Failure::refused(Code::NotFound, why).with_hint("leave out --no-build"));
        };
        self.local.push(image);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{NodeId, Role};

    #[test]
    fn an_image_is_built_for_the_nodes_that_its_constraints_admit() {
        let nodes = ["x86_64", "aarch64", "armv7l", ""].map(|architecture| {
            let mut node = Node::new(NodeId(1), Role::Worker);
            architecture.clone_into(&mut node.description.architecture);
            architecture.clone_into(&mut node.description.hostname);
            node
        });
        let built_for = |constraint: &str| {
            let mut spec = ServiceSpec::default();
            spec.task.placement.get_or_insert_default().constraints.push(constraint.to_owned());
            platforms(&[&spec], &nodes).into_iter().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(built_for("node.hostname!=armv7l"), "linux/amd64 linux/arm64");
        assert_eq!(built_for("node.hostname==armv7l"), "linux/arm/v7");
        assert_eq!(built_for("node.hostname==later"), "linux/amd64 linux/arm/v7 linux/arm64");
    }
}
