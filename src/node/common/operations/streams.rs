//! The rules of the requests that open a stream.

use super::{Rule, Ruled, does, named, volume};
use skep_base::types::NodeId;
use skep_base::types::access::Permission::{
    self, Administer, Deploy, Exec, Manager, Node, Observe, Pull, Push, Read, View,
};
use skep_base::types::event::Kind;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::order::{Job, Order};
use skep_base::types::workload::stream::{CopyAction, EntryAction, Request, TaskAction, VolumeAction};
use skep_base::types::workload::survey::Adoption;
use skep_base::types::workload::volumes::transfer;
use skep_transport::access::audit::Action;
use skep_transport::access::witness::{Subject, Target};

impl Ruled for Request {
    fn rule(&self) -> Rule {
        match self {
            Self::Task { node, task, action } => {
                let subject = Subject { node: Some(*node), ..Subject::at(Kind::Exec, Target::Task(*task)) };
                task_action(action, subject).called("reaching a task")
            }
            Self::Usage { .. } => Rule::needs(Observe).called("reading usage"),
            Self::DialBack { .. } => Rule::needs(Node).called("dialling back"),
            Self::Blob { .. } => Rule::needs(Pull).called("fetching a blob"),
            // The history shows the write of the image's name, which follows.
            Self::Push { .. } => Rule::needs(Push)
                .called("a push")
                .logs(Action::new("pushes", "an image"), Subject::routine(Kind::Image)),
            Self::Replicate { .. } => Rule::needs(Manager).called("replicating blobs"),
            Self::LookUpImages { .. } => Rule::needs(Deploy).called("looking up images"),
            Self::Collect => does(Administer, "deletes", "unused blobs", Kind::Image).called("deleting blobs"),
            Self::Volumes { node, action } => volume_action(*node, action),
            Self::Entry { action: EntryAction::Traffic, .. } => {
                Rule::needs(View).called("reading the traffic of routes")
            }
            Self::Entry { action: EntryAction::AccessLog(_), .. } => Rule::needs(Read).called("reading the access log"),
            Self::Trend { .. } => Rule::needs(View).called("reading the figures of the last day"),
            Self::MachineUsage { .. } => Rule::needs(Administer).called("reading the usage of a machine"),
            Self::TestPaths { .. } => Rule::needs(Administer).called("testing the paths between nodes"),
            Self::Doctor { .. } => Rule::needs(Administer).called("checking a node"),
            Self::Backup { node, order } => backup_job(*node, order).called("a job on backups"),
            Self::Events(_) => Rule::needs(Observe).called("reading events"),
            Self::CopyEvents(_) => Rule::needs(Manager).called("copying events"),
            Self::OutageTold { .. } => Rule::needs(Manager).called("asking who has sent an alert"),
        }
    }
}

fn task_action(action: &TaskAction, subject: Subject) -> Rule {
    let action = match action {
        TaskAction::Exec(spec) => Action::exec(spec),
        TaskAction::Attach(_) => Action::new("starts", "the one-off"),
        TaskAction::Copy(CopyAction::Read { path }) => Action::new("copies", "").named(path).with("from"),
        TaskAction::Copy(CopyAction::Write { path, .. }) => Action::new("copies files to", "").named(path).with("in"),
        TaskAction::Connect(port) => Action::new("connects to", "port").with(format_args!("{port} of")),
        TaskAction::Inspect | TaskAction::Processes | TaskAction::Usage => return Rule::needs(Read),
    };
    Rule::needs(Exec).logs(action, subject)
}

fn volume_action(node: NodeId, action: &VolumeAction) -> Rule {
    match action {
        VolumeAction::Measure(_) => Rule::needs(Observe).called("measuring volumes"),
        VolumeAction::Remove(name) => on_volume(Deploy, "deletes", name, node).called("deleting a volume"),
        VolumeAction::Transfer(action) => transfer_action(node, action).called("copying a volume"),
        VolumeAction::Survey(_) => Rule::needs(Deploy).called("looking for volumes"),
        VolumeAction::Adopt(json) => {
            let name = serde_json::from_slice::<Adoption>(json.as_bytes()).unwrap_or_default().name;
            on_volume(Deploy, "gives an anonymous volume's data to", &name, node).called("naming a volume")
        }
    }
}

fn transfer_action(node: NodeId, action: &transfer::Action) -> Rule {
    use transfer::Action::{DeleteCopy, DeleteReplaced, Inspect, ListReplaced, ReadCopy, Reinstate, Retire, Write};
    let (verb, name) = match action {
        Inspect { .. } | ListReplaced => return Rule::needs(Administer),
        transfer::Action::Read { subject, .. } | ReadCopy { subject, .. } => ("exports", &subject.name),
        Write { subject, .. } => ("imports", &subject.name),
        Reinstate { subject, .. } => ("puts back a replaced copy of", &subject.name),
        Retire { subject, .. } => ("sets aside", &subject.name),
        DeleteReplaced { name } => ("deletes the replaced copies of", name),
        DeleteCopy { name, .. } => ("deletes a replaced copy of", name),
    };
    on_volume(Administer, verb, name, node)
}

fn backup_job(node: NodeId, order: &Sensitive) -> Rule {
    match Order::from_json(order).map(|order| order.job) {
        Some(Job::Restore { subject, .. }) => on_volume(Administer, "restores", &subject.name, node),
        Some(Job::Load { copy, .. }) => on_volume(Administer, "loads a dump into", &copy.name, node),
        Some(
            Job::Probe { .. }
            | Job::Find
            | Job::List { .. }
            | Job::Save(_)
            | Job::SaveSwarm { .. }
            | Job::Forget { .. }
            | Job::Check { .. }
            | Job::Trial(_),
        )
        | None => Rule::needs(Administer),
    }
}

fn on_volume(permission: Permission, verb: &'static str, name: &str, node: NodeId) -> Rule {
    named(permission, verb, "the volume", name, Subject { node: Some(node), ..volume(name) })
}
