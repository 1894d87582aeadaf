//! Finds the probable cause of a site's failure outside the site's own tasks, such as a database on a lost node.
//!
//! The alert of a site often opens before that of the lost node, because the entry nodes see errors before the leader
//! marks the node as down. So the site's finding must name the node itself.
//!
//! A deployer sees the findings of its own stacks, so no text here names a service of another stack, unless the site's
//! own spec names it.

use super::services::{ServiceTroubles, is_switched_off, service_named, stack_of};
use crate::controller::Clock;
use crate::diagnosis::is_down;
use crate::volumes;
use skep_base::types::finding::{Cause, Finding};
use skep_base::types::labels::DEPENDS_ON;
use skep_base::types::object::{Node, Service};
use skep_base::types::workload::https::route;
use skep_consensus::store::State;

/// The failures of services that may explain why a site is down.
pub(super) struct Suspects<'a> {
    clock: &'a Clock,
    state: &'a State,
    troubles: &'a ServiceTroubles<'a>,
    stranded: Vec<Stranded<'a>>,
}

impl<'a> Suspects<'a> {
    pub fn find(clock: &'a Clock, state: &'a State, troubles: &'a ServiceTroubles<'a>) -> Self {
        let mut stranded = Vec::new();
        for (node, held_up) in &troubles.held_up {
            let Some(node) = state.node(*node) else { continue };
            for task in held_up.values().filter_map(|id| state.task(*id)) {
                let Some(service) = task.service_id.and_then(|id| state.service(id)) else { continue };
                if is_down(clock, state, service) {
                    let has_data = !volumes::claims(state, task).is_empty();
                    stranded.push(Stranded { service, node, has_data });
                }
            }
        }
        Self { clock, state, troubles, stranded }
    }

    /// Adds the probable cause, if one is known, to the finding about the sites of `service`.
    pub fn explain(&self, service: &Service, finding: &mut Finding) {
        let Some(Explanation { text, hint }) =
            self.lost_node(service, finding.cause).or_else(|| self.failed_dependency(service))
        else {
            return;
        };
        finding.summary += &format!("; {text}");
        finding.hint = format!("{hint}; {}", finding.hint);
    }

    /// Names the lost node that holds up the service that is most closely related to the site.
    fn lost_node(&self, site: &Service, cause: Cause) -> Option<Explanation> {
        let related = self.stranded.iter().filter_map(|stranded| Some((relation(site, cause, stranded)?, stranded)));
        let (relation, stranded) = related.min_by_key(|(relation, _)| *relation)?;
        let node = &stranded.node.description.hostname;
        if relation == Relation::Network && stack_of(stranded.service) != stack_of(site) {
            return Some(Explanation {
                text: format!("probable cause: node {node} is down, with the data of a service on the same network"),
                hint: format!("start node {node}; `skep status` shows an admin what else to do"),
            });
        }
        let name = &stranded.service.spec.annotations.name;
        Some(Explanation {
            text: format!("probable cause: node {node} is down, and {name} waits for it"),
            hint: format!("start node {node}, or see `skep service why {name}` if the node is lost"),
        })
    }

    /// Names a service of the same stack that the site depends on, and that is stopped or down.
    fn failed_dependency(&self, site: &Service) -> Option<Explanation> {
        for name in DEPENDS_ON.of(&site.spec.annotations.labels).into_keys() {
            let Some(dependency) = service_named(self.state, &name) else { continue };
            if stack_of(dependency) != stack_of(site) {
                continue;
            }
            if is_switched_off(dependency) {
                return Some(Explanation {
                    text: format!("it depends on {name}, which is stopped"),
                    hint: format!("a deploy of the stack starts {name}"),
                });
            }
            // Only a troubled service can be down, and that is quicker to find out.
            if self.troubles.troubled.contains(name.as_str()) && is_down(self.clock, self.state, dependency) {
                return Some(Explanation {
                    text: format!("it depends on {name}, which is down"),
                    hint: format!("see `skep service why {name}`"),
                });
            }
        }
        None
    }
}

/// A service that has no serving task, and waits for a node that is down.
struct Stranded<'a> {
    service: &'a Service,
    node: &'a Node,
    /// Whether the service has pinned data, as a database does.
    has_data: bool,
}

/// The clauses that a site's summary and its hint get.
struct Explanation {
    text: String,
    hint: String,
}

/// Why a site may need another service, from the surest reason to the weakest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    /// The service serves the site, or checks its logins.
    Serves,
    DependsOn,
    /// The service has data, and belongs to the site's stack. Many files have no `depends_on`.
    Stack,
    /// The service has data, and shares a network with the site.
    Network,
}

/// Returns why the stranded service may explain that `site` fails with `cause`, or `None` if it cannot.
fn relation(site: &Service, cause: Cause, stranded: &Stranded<'_>) -> Option<Relation> {
    let other = stranded.service;
    let name = &other.spec.annotations.name;
    let labels = &site.spec.annotations.labels;
    if cause == Cause::LoginDown {
        let mut logins = route::of(labels).into_iter().filter_map(|route| route.login);
        return logins.any(|login| login.service.eq_ignore_ascii_case(name)).then_some(Relation::Serves);
    }
    if !matches!(cause, Cause::NoTask | Cause::NoAnswer | Cause::ServerErrors) {
        return None;
    }

    let is_of_same_stack = stack_of(other) == stack_of(site);
    if other.id == site.id {
        Some(Relation::Serves)
    } else if is_of_same_stack && DEPENDS_ON.of(labels).contains_key(name) {
        Some(Relation::DependsOn)
    } else if !stranded.has_data {
        None
    } else if is_of_same_stack && stack_of(site).is_some() {
        Some(Relation::Stack)
    } else {
        shares_network(site, other).then_some(Relation::Network)
    }
}

fn shares_network(one: &Service, other: &Service) -> bool {
    let networks = &other.spec.task.networks;
    one.spec.task.networks.iter().any(|own| networks.iter().any(|network| network.target == own.target))
}
