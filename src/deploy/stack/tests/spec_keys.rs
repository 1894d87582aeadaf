//! Each key of the Compose specification is applied, or gets a warning or a refusal. None is called unknown.

use super::*;

/// Returns what skep makes of `file` in one dialect: the stack and its warnings as text, or the error.
fn outcome(file: &str, is_compose: bool) -> Result<String, String> {
    let file = format!("{{x-skep: {{compose: {is_compose}}}, {}", &file[1..]);
    let mut warnings = Warnings::default();
    let loaded = project(&[&file], &[], &mut warnings).and_then(|mut project| {
        // Only `skep up` reads the keys of a build.
        project.is_up = is_compose;
        project.stack("s", &Directory, &mut warnings)
    });
    let stack = loaded.map_err(|status| format!("{} ({})", status.message, status.hint))?;
    let warnings = warnings.messages();
    let mut text = format!("{warnings:?} {:?} {:?} {:?}", stack.inactive, stack.images, stack.image_keys);
    for network in &stack.networks {
        text += &format!("{:?}", (&network.name, &network.spec));
    }
    for data in &stack.data {
        let spec = data.spec.as_ref().map(|spec| (&spec.annotations, &spec.templating));
        text += &format!("{:?}", (&data.name, spec));
    }
    for service in &stack.services {
        let addresses = service.compose_options.as_ref().map(|options| options.addresses.len());
        text += &format!("{:?}", (&service.spec, &service.networks, &service.after, addresses));
    }
    Ok(text)
}

#[test]
fn each_key_of_the_specification_is_applied_or_gets_a_warning_or_a_refusal() {
    let mut faults = Vec::new();
    let mut template = "";
    for line in include_str!("spec_keys.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some(key) = line.strip_prefix("  ") else {
            template = line;
            continue;
        };
        for is_compose in [false, true] {
            // The stack's dialect warns of a build as a whole, and in Compose's a network is attachable anyway.
            if template.contains("build: {context: ., @}") && !is_compose || key == "attachable: true" && is_compose {
                continue;
            }
            match outcome(&template.replace('@', key), is_compose) {
                Err(error) if REFUSALS.iter().any(|it| error.contains(it)) => {}
                Err(error) => faults.push(format!("{key} (compose: {is_compose}): {error}")),
                with_key if with_key == outcome(&template.replace('@', ""), is_compose) => {
                    faults.push(format!("{key} (compose: {is_compose}) is silently ignored"));
                }
                Ok(_) => {}
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

const REFUSALS: [&str; 4] = ["not supported", "skep cannot", "--compose", "have only IPv4"];
