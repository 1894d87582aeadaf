//! Promise 10, as far as the executor: a spec is refused, or its tasks are launched with all that it says.

use std::collections::BTreeMap;

use crate::world::World;
use skep_base::types::object::{Runtime, Task, TaskSpec};
use skep_base::types::workload::volumes::given;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, ObjectId, Revision};
use skep_consensus::store::State;
use skep_manager::https::mounted;
use skep_manager::orchestrator::isolation;
use skep_manager::volumes::hostnames;

/// What was asked for, by service and spec version.
#[derive(Default)]
pub struct Specs(BTreeMap<(Option<ObjectId>, Option<Revision>), TaskSpec>);

impl Specs {
    /// `state` is the result of the write.
    pub fn accepted(&mut self, write: &WorkloadWrite, state: &State) {
        let (WorkloadWrite::CreateService(spec)
        | WorkloadWrite::UpdateService { spec, .. }
        | WorkloadWrite::UpdateConfirmed { spec, .. }) = write
        else {
            return;
        };
        let id = state.by_name(Kind::Service, &spec.annotations.name).unwrap().object.id();
        let mut asked = without_ids(&spec.task);
        if asked.networks.is_empty() {
            asked.networks.clone_from(&spec.networks);
        }
        self.0.insert((Some(id), state.service(id).unwrap().spec_version), asked);
    }

    pub(super) fn started(&self, task: &Task) {
        // The node has expanded the templates.
        let is_literal = |spec: &&TaskSpec| !format!("{spec:?}").contains("{{");
        if let Some(asked) = self.0.get(&(task.service_id, task.spec_version)).filter(is_literal) {
            // An isolated task also gets its own names, and a mounted certificate comes as two secrets.
            let asked = mounted::with_secrets(Task { spec: asked.clone(), ..task.clone() });
            let mut asked = without_ids(&isolation::applied(asked).spec);
            // A spec without a host name leaves that to the slot.
            if let Runtime::Container(container) = &mut asked.runtime
                && container.hostname.is_empty()
            {
                container.hostname.push_str(hostnames::of(task).unwrap_or_default());
            }
            // The volumes of its image come in addition, and so does the fence of an exclusive task.
            let mut launched = without_ids(&task.spec);
            if let Runtime::Container(container) = &mut launched.runtime {
                given::unmount(container);
                container.env.pop_if(|entry| task.is_exclusive() && entry.starts_with("SKEP_FENCE="));
            }
            assert_eq!(launched, asked, "promise 10: {} differs from its spec", task.full_name());
        }
    }
}

/// A write with a `field` that skep cannot honour is refused, names the field, and changes nothing.
pub fn is_refused(world: &mut World, write: WorkloadWrite, field: &str) {
    let before = world.state().revision();
    let result = world.try_write(write);
    let is_named = result.as_ref().is_err_and(|it| it.code == Code::InvalidArgument && it.message.contains(field));
    assert!(is_named && world.state().revision() == before, "promise 10: {field} is not refused: {result:?}");
}

/// Control finds the ids of secrets and configs by their names.
fn without_ids(spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    if let Runtime::Container(container) = &mut spec.runtime {
        for secret in &mut container.secrets {
            secret.secret_id = ObjectId(0);
        }
        for config in &mut container.configs {
            config.config_id = ObjectId(0);
        }
    }
    spec
}

mod broken {
    use super::super::tests::running;
    use super::*;
    use crate::spec::{GIB, Spec};

    #[test]
    #[should_panic(expected = "differs from its spec")]
    fn a_setting_that_is_lost_on_its_way_to_the_executor() {
        let (world, mut task) = running(&Spec::replicated("a", 1).memory(GIB));
        task.spec.resources = None;
        world.checker.specs.started(&task);
    }

    #[test]
    #[should_panic(expected = "promise 10: team is not refused")]
    fn a_setting_that_is_accepted() {
        let spec = Spec::replicated("a", 1).label("team", "a");
        is_refused(&mut World::new(1, 1), WorkloadWrite::CreateService(spec.0.into()), "team");
    }
}
