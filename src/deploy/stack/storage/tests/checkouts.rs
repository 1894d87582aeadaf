//! Guarantee 24 for deploys. The stack was deployed from `/old`, and the checkout in `/srv/app` deploys it again.

use super::super::losses::losses;
use super::super::past::EarlierDeploys;
use super::super::places::Placer;
use super::*;
use skep_manager::volumes::mounts::host_path;
use skep_manager::volumes::stacks::written_mounts;

struct Deploy {
    swarm: Swarm,
    records: Vec<StackData>,
}

impl Deploy {
    /// The services run on `n2` as 0.4.0 has deployed them.
    fn after(services: &str) -> Self {
        let mut swarm = Swarm::new();
        for mut definition in stack(&services.replace("./", "/old/")).services {
            definition.spec.annotations.labels.insert(DIRECTORY_LABEL.to_owned(), "/old".to_owned());
            for mount in written_mounts(&definition.spec) {
                swarm = swarm.claimed(2, &mount.name);
            }
            swarm.services.push(Service { spec: definition.spec, ..Service::default() });
        }
        Self { swarm, records: Vec::new() }
    }

    fn removed(mut self, is_recorded: bool) -> Self {
        let mounts = self.swarm.services.drain(..).flat_map(|it| written_mounts(&it.spec)).collect();
        self.records.extend(is_recorded.then(|| StackData { stack: "s".to_owned(), mounts, ..StackData::default() }));
        self
    }

    /// Returns the mounted paths and then the losses, or else the refusal.
    fn check(&mut self, services: &str) -> Vec<String> {
        let mut stack = stack(services);
        let facts = &self.swarm.facts;
        let past = EarlierDeploys::new("s", &self.swarm.services, self.records.clone());
        let places = match (Placer { stack: &stack, past: &past, facts }).decide(&mut Warnings::default()) {
            Ok(places) => places,
            Err(status) => return vec![status.message],
        };
        places.apply(&mut stack, &mut Warnings::default());
        let mounts = stack.services.iter().flat_map(|it| owners::mounts(&it.spec));
        let lost = losses(&stack, &past, &places, facts).into_iter().map(|loss| loss.text);
        let outcome = mounts.filter_map(host_path).cloned().chain(lost).collect();
        self.records.extend(places.record);
        self.swarm.stack = Some(stack);
        outcome
    }
}

fn app(mounts: &str) -> String {
    format!("app: {{image: i, volumes: [{mounts}]}}")
}

#[test]
fn a_path_keeps_its_place_also_after_a_removal_and_for_a_renamed_service() {
    for services in [FILES.to_owned(), FILES.replace("app:", "renamed:")] {
        for mut deploy in
            [Deploy::after(FILES), Deploy::after(FILES).removed(true), Deploy::after(FILES).removed(false)]
        {
            assert_eq!(deploy.check(&services), ["/old/data"]);
            deploy.swarm.services.clear();
            assert_eq!(deploy.check(&services), ["/old/data"]);
        }
    }
}

#[test]
fn nested_paths_and_readers_go_with_the_data_and_code_follows_the_checkout() {
    let more = format!("{FILES}, b: {{image: i, volumes: ['./data/a:/a', './data:/b:ro', './conf:/c:ro', '.:/d']}}");
    assert_eq!(
        Deploy::after(FILES).check(&more),
        ["/old/data", "/old/data/a", "/old/data", "/srv/app/conf", "/srv/app"]
    );
    assert_eq!(Deploy::after(&app("'./data/db:/d/db'")).check(FILES), ["/old/data"]);
    assert_eq!(Deploy::after(&app("'/old:/app'")).check(&app("'.:/app'")), ["/srv/app"]);
    assert_eq!(Deploy::after(&app("'/beside:/d'")).check(&app("'../beside:/d'")), ["/beside"]);
}

#[test]
fn data_in_both_places_is_refused_and_a_moved_checkout_asks() {
    let mut deploy = Deploy::after(FILES);
    deploy.swarm = deploy.swarm.with(2, DATA, Found { real_path: Some("/old/data".to_owned()), ..Found::default() });
    assert_eq!(deploy.check(FILES), ["/old/data"]);
    deploy.swarm = deploy.swarm.has(2, DATA);
    assert!(deploy.check(FILES)[0].ends_with("keeps ./data in /old/data, and /srv/app/data on n2 has data too"));
    deploy.swarm.survey(2).found.remove("s:/old/data");
    let loss = "./data moves from /old/data, which has vanished, to /srv/app/data on n2; nothing is copied";
    assert_eq!(deploy.check(FILES), ["/srv/app/data", loss]);
}

#[test]
fn two_claims_for_one_path_of_a_forgotten_stack_are_refused() {
    let mut deploy = Deploy::after(FILES).removed(false);
    deploy.swarm = deploy.swarm.claimed(1, DATA);
    assert!(deploy.check(FILES)[0].ends_with("has had ./data in both /old/data and /srv/app/data"));
}

#[test]
fn a_new_path_is_managed_unless_a_node_has_it_or_the_checkout() {
    let new = || Deploy::after(&app(""));
    assert_eq!(new().check(FILES), ["/srv/skep/s/data"]);
    assert!(new().check(&app("'../data:/d'"))[0].contains("a new path cannot leave /srv/skep/s"));
    assert!(new().check(&app("'/srv/skep/s/../t:/d'"))[0].contains("has `..` below /srv/skep"));
    let mut on_node = new();
    on_node.swarm.facts.is_on_node = true;
    assert_eq!(on_node.check(FILES), ["/srv/app/data"]);
    assert_eq!(Deploy { swarm: new().swarm.has(3, DATA), ..new() }.check(FILES), ["/srv/app/data"]);
}

#[test]
fn a_path_into_another_project_leads_to_the_place_of_that_stack() {
    let mut deploy = Deploy::after(&app(""));
    let places = [("up".into(), "/srv/skep/shop/up".into())].into();
    deploy.records.push(StackData {
        stack: "shop".to_owned(),
        directory: Some("/srv/shop".into()),
        places,
        mounts: Vec::new(),
    });
    assert_eq!(deploy.check(&app("'../shop/up:/a', './up:/b'")), ["/srv/skep/shop/up", "/srv/skep/s/up"]);
}

#[test]
fn each_edit_that_leaves_the_pinned_data_of_a_removed_or_renamed_service_behind_is_named() {
    let volume = app("'v:/d'");
    for (before, after, loss) in [
        (FILES, app("'./other:/d'"), "gets /srv/skep/s/other at /d, and its data stays behind in /old/data on n2"),
        (FILES, app("'/srv/app/data:/d'"), "gets /srv/app/data at /d"),
        (FILES, app(""), "s_app no longer mounts /d"),
        (volume.as_str(), app("'w:/d'"), "gets volume s_w at /d, and its data stays behind in volume s_v on n2"),
        (volume.as_str(), app("'v:/e'"), "gets volume s_v on n2 at /e, and no longer at /d"),
        (volume.as_str(), app("'w:/d', 'v:/e'"), "gets volume s_w at /d"),
        (volume.as_str(), app("{type: volume, source: v, target: /d, volume: {subpath: a}}"), "gets a of volume s_v"),
        (volume.as_str(), "renamed: {image: i, volumes: ['w:/d']}".to_owned(), "s_renamed gets volume s_w"),
    ] {
        let outcome = Deploy::after(before).removed(true).check(&after);
        assert!(outcome.concat().contains(loss), "{after}: {outcome:?}");
    }
    assert!(Deploy::after(&volume).check("renamed: {image: i, volumes: ['w:/d']}")[0].contains("s_renamed gets"));
    assert!(Deploy::after(FILES).removed(false).check(&volume)[0].contains("s:/old/data on n2 stays behind"));
    for harmless in [app("'v:/d', 'v:/e'"), format!("{volume}, b: {{image: i, volumes: ['w:/d']}}")] {
        assert_eq!(Deploy::after(&volume).removed(true).check(&harmless), [""; 0], "{harmless}");
    }
}

#[test]
fn a_volume_that_is_new_after_a_removal_may_have_moved_and_is_named() {
    let outcome = Deploy::after(&app("'v:/db/data'")).removed(true).check(&app("'v:/db/data', /db"));
    assert_eq!(outcome, ["s_app gets an empty volume at /db, and its data is in volume s_v"]);
}
