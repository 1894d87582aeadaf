//! The options that a grant of hosts gives to each route of a preview: a login, and `tls=front`.

use super::{Fields, Options, fields, is_behind_front, joined, login, short_form};
use crate::types::workload::https::route::{HttpRoute, Login};

/// The options that follow the pattern in `--host PATTERN,OPTIONS`.
pub struct Inherited {
    fields: Fields,
    pub login: Option<Login>,
    pub is_behind_front: bool,
}

impl Inherited {
    /// Reads options that are written as in a route's label.
    pub fn parse(text: &str) -> Result<Self, String> {
        if !text.contains('=') {
            return Err("only options such as tls=front may follow a host; repeat the flag for another host".into());
        }
        let options = Options(fields(text)?);
        options.check_counts()?;
        if let Some((key, _)) = options.0.iter().find(|(key, _)| *key != "tls" && !is_of_login(key)) {
            return Err(format!("a host can carry tls=front and the options of forward-auth=, but not {key}="));
        }
        let login = login::parse(&options)?;
        if options.one("forward-auth-sign-in").is_some_and(|page| page.starts_with('/')) {
            return Err("forward-auth-sign-in= must be an https:// URL, because a preview has no sign-in page".into());
        }
        let is_behind_front = is_behind_front(options.one("tls"))?;
        Ok(Self { fields: options.0, login, is_behind_front })
    }

    /// Whether the route has all of these options.
    pub fn are_in(&self, route: &HttpRoute) -> bool {
        (self.login.is_none() || route.login == self.login) && (route.is_behind_front || !self.is_behind_front)
    }

    /// Rewrites the text of a valid label so that it has these options. A login replaces the label's own, and its
    /// `public=true`.
    pub fn add_to(&self, text: &str) -> String {
        let parsed = if text.contains('=') { fields(text) } else { short_form(text.trim()) };
        let mut label_fields = parsed.unwrap_or_default();
        if self.login.is_some() {
            label_fields.retain(|(key, _)| !is_of_login(key) && *key != "public");
        }
        if self.is_behind_front {
            label_fields.retain(|(key, _)| *key != "tls");
        }
        label_fields.extend_from_slice(&self.fields);
        joined(label_fields)
    }

    /// Returns the options as a label has them.
    pub fn text(&self) -> String {
        joined(self.fields.clone())
    }
}

fn is_of_login(key: &str) -> bool {
    key.starts_with("forward-auth")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_gets_each_option_once_and_loses_its_own_login() {
        let inherited = Inherited::parse(" TLS=front, forward-auth=http://sso/check").unwrap();
        let expected = "host=a.test,port=80,tls=front,forward-auth=http://sso/check";
        for label in [
            "a.test:80",
            expected,
            "host=a.test,port=80,public=true",
            "host=a.test,forward-auth=http://b/,forward-auth-header=User,port=80",
        ] {
            assert_eq!(inherited.add_to(label), expected);
        }
    }

    #[test]
    fn a_mistake_in_the_options_is_named() {
        for (text, why) in [
            ("b.test", "repeat the flag"),
            ("shared=true", "but not shared="),
            ("tls=yes", "must be front"),
            ("forward-auth=http://sso/,forward-auth-sign-in=/in", "an https:// URL"),
        ] {
            assert!(Inherited::parse(text).is_err_and(|error| error.contains(why)), "{text}");
        }
    }
}
