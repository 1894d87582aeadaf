//! `skep node inspect --pretty`, in the layout of Docker's command.

use serde_json::Value;

use super::rows::{capitalized, go_time};
use crate::command::escape::clean;
use crate::command::objects::word;
use crate::command::ui::Text;
use skep_base::types::size::binary_size;

/// `node` is the node as the Docker API shows it.
pub fn node(node: &Value) -> Text {
    let text = |pointer: &str| clean(node.pointer(pointer).and_then(Value::as_str).unwrap_or_default());
    let number = |name: &str| node["Description"]["Resources"][name].as_u64().unwrap_or(0);
    let mut page = Page::default();
    page.field("ID:\t\t\t", &text("/ID"));
    page.field("Name:\t\t\t", &text("/Spec/Name"));
    page.labels("Labels:", &node["Spec"]["Labels"]);
    page.field("Hostname:              \t", &text("/Description/Hostname"));
    page.field("Joined at:             \t", &go_time(&text("/CreatedAt")).to_lowercase());
    page.line("Status:");
    page.field(" State:\t\t\t", &capitalized(&text("/Status/State")));
    page.field(" Message:              \t", &text("/Status/Message"));
    page.field(" Availability:         \t", &capitalized(&text("/Spec/Availability")));
    page.field(" Address:\t\t", &text("/Status/Addr"));
    if let Some(manager) = node.get("ManagerStatus") {
        page.line("Manager Status:");
        page.field(" Address:\t\t", &text("/ManagerStatus/Addr"));
        page.field(" Raft Status:\t\t", &capitalized(&text("/ManagerStatus/Reachability")));
        page.field(" Leader:\t\t", if manager["Leader"] == true { "Yes" } else { "No" });
    }
    page.line("Platform:");
    page.field(" Operating System:\t", &text("/Description/Platform/OS"));
    page.field(" Architecture:\t\t", &text("/Description/Platform/Architecture"));
    page.line("Resources:");
    page.field(" CPUs:\t\t\t", &(number("NanoCPUs") / 1_000_000_000).to_string());
    page.field(" Memory:\t\t", &binary_size(number("MemoryBytes")));
    page.field("Engine Version:\t\t", &text("/Description/Engine/EngineVersion"));
    page.labels("Engine Labels:", &node["Description"]["Engine"]["Labels"]);
    page.line("TLS Info:");
    page.field(" TrustRoot:\n", &word(&node["Description"]["TLSInfo"]["TrustRoot"]));
    page.field(" Issuer Subject:\t", &text("/Description/TLSInfo/CertIssuerSubject"));
    page.field(" Issuer Public Key:\t", &text("/Description/TLSInfo/CertIssuerPublicKey"));
    Text::block(&page.0)
}

#[derive(Default)]
struct Page(String);

impl Page {
    fn line(&mut self, line: &str) {
        self.0.extend([line, "\n"]);
    }

    /// Leaves out an empty value.
    fn field(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.line(&format!("{name}{value}"));
        }
    }

    fn labels(&mut self, heading: &str, labels: &Value) {
        let Some(labels) = labels.as_object().filter(|labels| !labels.is_empty()) else { return };
        self.line(heading);
        for (key, value) in labels {
            let separator = if value == "" { "" } else { "=" };
            self.line(&clean(&format!(" - {key}{separator}{}", word(value))));
        }
    }
}
