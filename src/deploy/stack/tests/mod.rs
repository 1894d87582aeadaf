mod compose;
mod existing;
mod files;
mod gaps;
mod losses;
mod plans;
mod restrictions;
mod rollbacks;
mod spec_keys;
mod up;

use super::*;
use skep_base::types::Code;

/// The files beside the stack file, which is in `/srv/app`.
pub(super) struct Directory;

impl Files for Directory {
    fn exists(&self, path: &Path) -> bool {
        self.data(path, 0).is_ok()
    }

    fn source(&self, path: &Path) -> Result<Source, Status> {
        Ok(Source { name: path.display().to_string(), text: String::from_utf8(self.data(path, 0)?).unwrap() })
    }

    fn env_file(&self, path: &Path, _: &mut Vec<String>) -> Result<Vec<String>, Status> {
        Ok(String::from_utf8(self.data(path, 0)?).unwrap().lines().map(str::to_owned).collect())
    }

    fn size_bytes(&self, path: &Path) -> Option<u64> {
        path.ends_with("unread").then_some(100_000)
    }

    fn data(&self, path: &Path, _: usize) -> Result<Vec<u8>, Status> {
        match path.to_str().unwrap() {
            "/srv/app/vars" => Ok(b"A=file\nB=file".to_vec()),
            "/srv/app/more" => Ok(b"A=more".to_vec()),
            large if large.ends_with("/large") => Ok(format!("A={}", "x".repeat(100_000)).into_bytes()),
            users if users.ends_with(".htpasswd") => Ok(format!("{}:$5$s${}", &users[9..], "a".repeat(43)).into_bytes()),
            "/srv/app/key" => Ok(b"hunter2".to_vec()),
            "/srv/app/.env" => Ok(b"DOT=top".to_vec()),
            "/srv/app/quoted" => Ok(b"Q='a b' # c\nexport R=\"${Q}!\"".to_vec()),
            "/srv/app/circle.yml" => Ok(b"include: [circle.yml]".to_vec()),
            "/srv/app/lib/.env" => Ok(b"DOT=lib\nONLY=lib".to_vec()),
            "/srv/app/lib/more.yml" => Ok(b"services: {more: {image: m, environment: [A=$DOT, B=$ONLY]}}".to_vec()),
            "/srv/app/lib/base.yml" => {
                Ok(b"services: {root: {image: root, volumes: ['./data:/d']}, base: {extends: root, environment: [BASE=1, OWN=0]}}".to_vec())
            }
            other => Err(Status::new(Code::InvalidArgument, format!("cannot read {other}"))),
        }
    }
}

/// The files are called `1`, `2` and so on.
fn project(files: &[&str], profiles: &[&str], warnings: &mut Warnings) -> Result<Project, Status> {
    let source = |(number, text): (u32, &&str)| Source { name: number.to_string(), text: (*text).to_owned() };
    let environment = [("HOME", "/home/me"), ("SET", "here"), ("N", "3")];
    let input = Input {
        files: (1..).zip(files).map(source).collect(),
        env_files: Vec::new(),
        swarm_variables: BTreeMap::new(),
        searched_from: None,
        environment: environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        profiles: profiles.iter().map(|name| (*name).to_owned()).collect(),
        directory: "/srv/app".into(),
        name: None,
        dialect: Dialect::Stack,
    };
    Project::load(input, &Directory, warnings)
}

/// The stack `s` and the warnings, or the error and its hint.
pub(super) fn load(files: &[&str]) -> Result<(Stack, Vec<String>), String> {
    let mut warnings = Warnings::default();
    let stack = project(files, &[], &mut warnings).and_then(|project| project.stack("s", &Directory, &mut warnings));
    Ok((stack.map_err(|status| format!("{} ({})", status.message, status.hint))?, warnings.messages().to_vec()))
}

/// Reads a file in Compose's dialect as the stack `s`.
pub(crate) fn compose_stack(file: &str) -> Stack {
    let warnings = &mut Warnings::default();
    let file = format!("x-skep: {{compose: true}}\n{file}");
    project(&[file.as_str()], &[], warnings).unwrap().stack("s", &Directory, warnings).unwrap()
}
