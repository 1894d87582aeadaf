//! Variables: `${NAME}` in the values of a stack file, and the `.env` files that define them.
//!
//! Messages name a variable and never show a value, which may be a password.

mod dotenv;
mod references;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use super::budget::Budget;
use super::inputs::{Provider, Usage};
use super::node::{Location, Node, Warnings};
use super::{Dialect, Files, Source, name_list};
use skep_base::types::Status;
use skep_base::types::workload::variables::configures_client;

/// Maps the names of variables to their values.
pub type Values = BTreeMap<String, String>;

/// The variables of a project. The caller's environment ranks first, then the env files that the command names, then
/// the swarm's variables, and then all other env files.
#[derive(Clone)]
pub struct Variables {
    /// The sets of variables that override `from_files`. An earlier set wins over a later one. The environment comes
    /// first. If other projects include this project, their variables come next.
    outer: Vec<Layer>,
    /// The variables that `.env` files have set.
    from_files: Layer,
    /// The variables that `skep env` keeps for the stack.
    swarm: Rc<Values>,
    /// The variables that rank below all others. Only an import has any.
    fallback: Rc<Values>,
    /// The notes on the project's inputs, which all its scopes share.
    pub usage: Rc<RefCell<Usage>>,
    /// The key `env_file` of a service, while one of its files is read. Uses of variables are noted for that key.
    env_file_key: Option<Location>,
    /// The name of each file that `include` or `extends` has read, with the variables of that file's project.
    pub of_files: Vec<(Rc<str>, Self)>,
    dialect: Dialect,
    /// Whether a `$` outside single quotes is an error in a `.env` file, instead of a reference to a variable.
    is_literal: bool,
    pub budget: Budget,
}

/// A set of variables of one rank.
#[derive(Clone, Default)]
struct Layer {
    values: Rc<Values>,
    /// The env file that has set each variable, if a file has.
    files: Rc<BTreeMap<String, Rc<str>>>,
    overrides_swarm: bool,
}

impl Layer {
    fn of_environment(values: Values) -> Self {
        Self { values: values.into(), files: Rc::default(), overrides_swarm: true }
    }
}

/// Reads a file of credentials in the `.env` format. A `$` outside single quotes is refused, because shells, systemd
/// and Compose disagree about its meaning.
pub fn read_credentials(source: &Source, environment: Values, warnings: &mut Warnings) -> Result<Values, Status> {
    let mut variables =
        Variables { is_literal: true, ..Variables::new(environment, Dialect::Stack, Budget::default()) };
    variables.read_dotenv(source, warnings)?;
    Ok(variables.into_file_values())
}

/// Returns the variables that a `.env` file sets, for `skep env import`. A reference gets the file's own value, or else the
/// one in `fallback`. Each reference gets a warning, because the stored value no longer follows it.
pub fn read_dotenv(source: &Source, fallback: Values, warnings: &mut Warnings) -> Result<Values, Status> {
    let mut variables =
        Variables { fallback: fallback.into(), ..Variables::new(Values::new(), Dialect::Compose, Budget::default()) };
    variables.read_dotenv(source, warnings)?;
    for (at, names) in variables.usage.borrow().references() {
        warnings.add(
            at,
            format!("this is stored with the present value of {}, and does not follow a change", name_list(names)),
        );
    }
    Ok(variables.into_file_values())
}

impl Variables {
    pub fn new(environment: Values, dialect: Dialect, budget: Budget) -> Self {
        Self {
            outer: vec![Layer::of_environment(environment)],
            from_files: Layer::default(),
            swarm: Rc::default(),
            fallback: Rc::default(),
            usage: Rc::default(),
            env_file_key: None,
            of_files: Vec::new(),
            dialect,
            is_literal: false,
            budget,
        }
    }

    /// Adds the variables that the swarm keeps. They must not configure the client, not even through a `.env` file that
    /// refers to them. So Compose's settings keep the values that they have in `local`, which was read without them.
    pub fn add_swarm(&mut self, mut swarm: Values, local: &Self) {
        swarm.retain(|name, _| !configures_client(name));
        self.swarm = swarm.into();
        let mut settings = Values::new();
        for layer in local.layers() {
            for (name, value) in layer.values.iter().filter(|(name, _)| name.starts_with("COMPOSE_")) {
                settings.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        self.outer.insert(0, Layer::of_environment(settings));
    }

    pub fn has_swarm(&self) -> bool {
        !self.swarm.is_empty()
    }

    /// Lets the swarm's variables override `values`, which the key `at` has read from the project's `.env`.
    pub fn overlay_swarm(&self, values: &mut Values, at: &Location) -> Result<(), Status> {
        for name in self.swarm.keys() {
            // The shell and `--env-file` win here too, or two services could get different passwords.
            let Some((value, provider)) = self.find(name) else { continue };
            let is_of_swarm = matches!(provider, Provider::Swarm);
            self.budget.spend(at, 1, value.len())?;
            let mut usage = self.usage.borrow_mut();
            usage.note(at, name, (!value.is_empty()).then_some(provider));
            let replaced = values.insert(name.clone(), value.to_owned());
            if is_of_swarm && replaced.is_some_and(|replaced| replaced != value) {
                usage.shadowed.insert(name.clone());
            }
        }
        Ok(())
    }

    /// Lets the env files that `earlier` has read override those that are read from now on.
    pub fn add_files_of(&mut self, earlier: Self) {
        self.outer.push(earlier.from_files);
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        self.outer.iter().chain([&self.from_files])
    }

    /// Returns the variables with which an included project starts. `self` belongs to the including project, and all
    /// its variables override the `.env` files of the included project.
    pub fn nested(&self) -> Self {
        let mut outer = self.outer.clone();
        outer.push(self.from_files.clone());
        Self {
            outer,
            swarm: self.swarm.clone(),
            usage: self.usage.clone(),
            ..Self::new(Values::new(), self.dialect, self.budget.clone())
        }
    }

    /// Returns the variables that apply to `node`. A node from an included file gets the included project's variables.
    pub fn at(&self, node: &Node) -> &Self {
        // The names are compared as pointers and not as text, because two projects can read the same file.
        for (file, variables) in &self.of_files {
            if Rc::ptr_eq(file, &node.location.file) {
                return variables;
            }
        }
        self
    }

    /// Sets a variable. The value overrides even the environment.
    pub fn set(&mut self, name: &str, value: &str) {
        self.outer.insert(0, Layer::of_environment([(name.to_owned(), value.to_owned())].into()));
    }

    /// Copies the variables whose names begin with `COMPOSE_` from `first_reading`, which is the result of an earlier
    /// pass over the `.env` files.
    ///
    /// Compose also reads these variables in advance. So a line can use a `COMPOSE_` variable that a later line sets.
    pub fn set_settings_of(&mut self, first_reading: Self) {
        let mut settings = first_reading.into_file_values();
        settings.retain(|name, _| name.starts_with("COMPOSE_"));
        self.outer.push(Layer::of_environment(settings));
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.find(name).map(|(value, _)| value)
    }

    /// Returns the value of a variable, and notes that the value at `at` depends on it.
    pub fn use_at(&self, name: &str, at: &Location) -> Option<&str> {
        let (value, provider) = self.value_and_provider(name);
        self.usage.borrow_mut().note(self.env_file_key.as_ref().unwrap_or(at), name, provider);
        value
    }

    /// Works like [`Self::use_at`], for a value that does not need the variable.
    pub fn use_optional_at(&self, name: &str, at: &Location) -> Option<&str> {
        let (value, provider) = self.value_and_provider(name);
        self.usage.borrow_mut().note_optional(self.env_file_key.as_ref().unwrap_or(at), name, provider);
        value
    }

    /// Works like [`Self::find`], except that an empty variable has no provider.
    fn value_and_provider(&self, name: &str) -> (Option<&str>, Option<Provider>) {
        let Some((value, provider)) = self.find(name) else { return (None, None) };
        (Some(value), (!value.is_empty()).then_some(provider))
    }

    /// Returns the value of a variable, and where it comes from.
    fn find(&self, name: &str) -> Option<(&str, Provider)> {
        let layer = self.layers().find(|layer| layer.values.contains_key(name));
        if let Some(value) = self.swarm.get(name)
            && layer.is_none_or(|layer| !layer.overrides_swarm)
        {
            if layer.is_some_and(|layer| layer.files.contains_key(name) && layer.values[name] != *value) {
                self.usage.borrow_mut().shadowed.insert(name.to_owned());
            }
            return Some((value.as_str(), Provider::Swarm));
        }
        let Some(layer) = layer else { return Some((self.fallback.get(name)?, Provider::Environment)) };
        let provider = layer.files.get(name).cloned().map_or(Provider::Environment, Provider::File);
        if !layer.files.contains_key(name) && self.swarm.get(name).is_some_and(|value| *value != layer.values[name]) {
            self.usage.borrow_mut().overridden.insert(name.to_owned());
        }
        Some((layer.values[name].as_str(), provider))
    }

    /// Returns the variables that files have set, whether or not the environment overrides them.
    pub fn into_file_values(self) -> Values {
        Rc::unwrap_or_clone(self.from_files.values)
    }

    /// Reads one `env_file` of a service in Compose's format. `earlier` holds the variables of the service's earlier
    /// env files. Returns those variables together with the variables of this file. `key` is the place of `env_file`.
    ///
    /// A `${NAME}` in the file is looked up in this order: the project's variables, the service's `environment`, and
    /// the service's env files. That is the order of compose-go's `WithServicesEnvironmentResolved`.
    pub fn read_env_file(
        &self,
        source: &Source,
        key: &Location,
        environment: &Rc<Values>,
        earlier: Values,
        warnings: &mut Warnings,
    ) -> Result<Values, Status> {
        let mut scope = self.nested();
        scope.outer.push(Layer { values: environment.clone(), ..Layer::default() });
        scope.from_files.values = Rc::new(earlier);
        scope.env_file_key = Some(key.clone());
        scope.read_dotenv(source, warnings)?;
        for (name, file) in scope.from_files.files.iter() {
            // A line such as `KEY=${KEY}` only passes on a value of the project, whose source is noted already.
            let value = scope.from_files.values[name].as_str();
            let is_passed_on = self.get(name) == Some(value) && self.usage.borrow().has_note(key, name);
            if !value.is_empty() && !is_passed_on {
                self.usage.borrow_mut().note(key, name, Some(Provider::File(file.clone())));
            }
        }
        Ok(scope.into_file_values())
    }

    /// Adds the variables of an env file that the command names. They override the swarm's variables.
    pub fn read_named_dotenv(&mut self, source: &Source, warnings: &mut Warnings) -> Result<(), Status> {
        self.from_files.overrides_swarm = true;
        self.read_dotenv(source, warnings)
    }

    /// Adds the variables of a project's `.env`, if it has one.
    pub fn read_dotenv_of(
        &mut self,
        directory: &Path,
        files: &dyn Files,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        let path = directory.join(".env");
        // `.env` can be a directory, such as a Python environment. The path `.env/..` exists only in that case.
        if !files.exists(&path) || files.exists(&path.join("..")) {
            return Ok(());
        }
        self.read_dotenv(&files.source(&path)?, warnings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text after substitution, and the number of warnings.
    fn check(dotenv: &str, text: &str) -> Result<(String, usize), String> {
        let environment = [("SET", "v"), ("EMPTY", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut variables = Variables::new(environment.into(), Dialect::Stack, Budget::default());
        let mut warnings = Warnings::default();
        let source = Source { name: ".env".to_owned(), text: dotenv.to_owned() };
        let at = Location::in_file("f", 1);
        let result = variables.read_dotenv(&source, &mut warnings);
        let result = result.and_then(|()| variables.substitute(text, &at, &mut warnings));
        result.map(|text| (text, warnings.messages().len())).map_err(|status| status.message)
    }

    #[test]
    fn references_are_substituted() {
        for (text, expected, warnings) in [
            ("$SET/${SET}ü$$SET", "v/vü$SET", 0),
            ("${EMPTY:-d} ${EMPTY-d} ${NO-d} ${SET:-d}", "d  d v", 0),
            ("${SET:?must-be-set} ${EMPTY?e}", "v ", 0),
            ("${SET:+a}${EMPTY:+b}${EMPTY+c}${NO+d}", "ac", 0),
            ("${NO:-$SET $$} ${NO:-{{.Node.ID}}}", "$SET $$ {{.Node.ID}}", 0),
            ("a${NO}b$NO", "ab", 1),
            ("${NO:-${SET}x}y", "vxy", 1),
            ("$SET-x", "v-x", 1),
        ] {
            assert_eq!(check("", text), Ok((expected.to_owned(), warnings)), "{text}");
        }
    }

    #[test]
    fn a_broken_reference_or_a_missing_required_variable_is_an_error() {
        for text in ["a$", "$(date)", "$1", "${}", "${SET", "${SET:-x", "${SET/a/b}"] {
            assert_eq!(check("", text), Err("f, line 1: a $ begins no variable".to_owned()), "{text}");
        }
        assert_eq!(check("", "${EMPTY:?why} $SET"), Err("f, line 1: the variable EMPTY needs a value: why".to_owned()));
        assert!(check("", &("${NO:-".repeat(50) + &"}".repeat(50))).is_err_and(|error| error.contains("nested")));
    }

    #[test]
    fn a_dotenv_file_has_the_syntax_of_compose() {
        let file = "# note\n\nexport A = a b # note\nB='$A \\n#'\nC=\"$A\\n\\\"\\$\" # note\nD=\"x\ny\"\nE=e#f\nSET=file\nBARE\n";
        let expected = "a b|$A \\n#|a b\n\"$|x\ny|e#f|v";
        assert_eq!(check(file, "$A|$B|$C|$D|$E|$SET"), Ok((expected.to_owned(), 0)));
        let file = "export\tA=1\nB: b=2\nC:\nexported=a: b";
        assert_eq!(check(file, "$A|$B|$C|$exported"), Ok(("1|b=2||a: b".to_owned(), 0)));
    }

    #[test]
    fn a_value_that_a_later_line_discards_is_reported() {
        assert_eq!(check("A=1\nA=2\nB=1\nB=1\nB=${B}2", "$A $B"), Ok(("2 12".to_owned(), 1)));
    }

    #[test]
    fn a_bad_dotenv_line_is_named_and_not_quoted() {
        for line in ["A hunter2", "A:B=hunter2", "=hunter2", "A=\"hunter2", "A='a'hunter2", "A=hunter2$"] {
            let error = check(&format!("OK=1\n{line}\n"), "").expect_err(line);
            assert!(error.starts_with(".env, line 2: ") && !error.contains("hunter2"), "{error}");
        }
        let doubling = format!("A=x\n{}", "A=$A$A\n".repeat(64));
        assert!(check(&doubling, "").is_err_and(|error| error.contains("more than 256 MiB")));
    }
}
