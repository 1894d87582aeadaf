//! Limits a stack to some of its services, for `skep up --only`.
//!
//! The whole project is converted first, so that a service gets the spec that a full deploy would give it. The other
//! services are then treated like those of an inactive profile: the deploy neither writes them nor waits for them.

use std::collections::BTreeSet;

use super::node::Warnings;
use super::{Condition, ServiceDefinition, Stack, versions};
use skep_base::types::{Code, Status};

impl Stack {
    /// Keeps the services that `words` name, by key or by full name, and the images, networks, secrets and configs that
    /// those services use. With no words, the stack stays whole.
    pub fn select(&mut self, words: &[String], warnings: &mut Warnings) -> Result<(), Status> {
        if words.is_empty() {
            return Ok(());
        }
        let mut selected = BTreeSet::new();
        for word in words {
            selected.insert(self.service_named(word)?.spec.annotations.name.clone());
        }
        for service in self.services.extract_if(.., |service| !selected.contains(&service.spec.annotations.name)) {
            self.inactive.insert(service.spec.annotations.name);
        }

        for image in &mut self.images {
            image.services.retain(|name| selected.contains(name));
        }
        self.images.retain(|image| !image.services.is_empty());
        self.networks.retain(|network| self.services.iter().any(|service| service.networks.contains(&network.name)));
        let used_data: BTreeSet<_> = self.services.iter().flat_map(|service| versions::named(&service.spec)).collect();
        self.data.retain(|data| used_data.contains(&(data.kind, data.name.clone())));

        for service in &self.services {
            for (job, condition) in &service.after {
                if *condition == Condition::Completed && !selected.contains(job) {
                    let name = &service.spec.annotations.name;
                    warnings.push(format!("{name} depends on the job {job}, which --only neither runs nor waits for"));
                }
            }
        }
        Ok(())
    }

    fn service_named(&self, word: &str) -> Result<&ServiceDefinition, Status> {
        let by_key = self.services.iter().find(|service| service.key == word);
        let by_name = self.services.iter().find(|service| service.spec.annotations.name == word);
        if let Some(service) = by_key.or(by_name) {
            return Ok(service);
        }
        if self.inactive.contains(word) || self.inactive.contains(&format!("{}_{word}", self.name)) {
            return Err(Status::new(Code::NotFound, format!("the service {word} is in no active profile"))
                .with_hint("name one with --profile"));
        }
        let keys: Vec<&str> = self.services.iter().map(|service| service.key.as_str()).collect();
        Err(Status::new(Code::NotFound, format!("the project has no service {word:.80}"))
            .with_hint(format!("it has {:.400}", keys.join(", "))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::plan::{DeployPlan, Existing};
    use crate::stack::tests::compose_stack;
    use skep_base::types::object::Service;

    const FILE: &str = "
services:
  db: {image: db, networks: [back]}
  migrate: {image: app, build: ., networks: [back], depends_on: [db]}
  web: {image: app, secrets: [key], depends_on: {migrate: {condition: service_completed_successfully}}}
  tool: {image: tool, profiles: [tools]}
networks: {back: {}}
secrets: {key: {file: key}}";

    fn select(word: &str, warnings: &mut Warnings) -> Result<Stack, Status> {
        let mut stack = compose_stack(FILE);
        stack.select(&[word.to_owned()], warnings)?;
        Ok(stack)
    }

    #[test]
    fn the_other_services_are_neither_built_nor_written_nor_pruned() {
        let warnings = &mut Warnings::default();
        let stack = select("db", warnings).unwrap();
        let web = Service { spec: compose_stack(FILE).services.pop().unwrap().spec, ..Service::default() };
        let existing = Existing { services: vec![web], ..Existing::default() };
        let plan = DeployPlan::new(&stack, &existing, true, warnings).unwrap();
        assert_eq!(plan.steps.iter().map(|step| step.name.as_str()).collect::<Vec<_>>(), ["s_back", "s_db"]);
        assert!(stack.images.is_empty());
    }

    #[test]
    fn a_service_keeps_its_image_and_secrets_and_a_skipped_migration_is_named() {
        let warnings = &mut Warnings::default();
        let stack = select("s_web", warnings).unwrap();
        assert_eq!(stack.images[0].services, ["s_web"]);
        assert_eq!(stack.data[0].name, "s_key");
        assert!(warnings.messages().concat().contains("depends on the job s_migrate"));
    }

    #[test]
    fn an_unknown_or_inactive_service_is_refused() {
        let hint = |word| select(word, &mut Warnings::default()).err().unwrap().hint;
        assert_eq!(hint("wbe"), "it has db, migrate, web");
        assert_eq!(hint("tool"), "name one with --profile");
    }
}
