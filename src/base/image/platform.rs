//! The platforms of images, and which of them a machine runs.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::object;

/// In Go's words, as images have them: `linux`, `arm64`, `v8`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl Platform {
    pub fn own() -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86" => "386",
            "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
            "loongarch64" => "loong64",
            other => normal_architecture(other),
        };
        // One binary runs on several generations of ARM processors.
        let variant = (architecture == "arm").then(|| match rustix::system::uname().machine().to_bytes() {
            [b'a', b'r', b'm', b'v', digit, ..] => format!("v{}", char::from(*digit)),
            _ => "v8".to_owned(),
        });
        let variant = variant.or_else(|| amd64_level().map(|level| format!("v{level}")));
        Self { architecture: architecture.to_owned(), os: "linux".to_owned(), variant }
    }

    /// Returns the best platform that a kernel with this `uname -m` may run. That word does not give the level of x86-64.
    pub fn of_machine(machine: &str) -> Self {
        let architecture = match machine {
            "x86_64" => "amd64/v4",
            "armv8l" => "arm/v8",
            "armv7l" => "arm/v7",
            "armv6l" => "arm/v6",
            "i586" | "i686" | "x86" => "386",
            "loongarch64" => "loong64",
            other => normal_architecture(other),
        };
        Self::parse(&format!("linux/{architecture}"))
    }

    /// Returns the platform of a node with this `uname -m`. A 32-bit system may have a 64-bit kernel, so the binary counts too.
    pub fn native(machine: &str) -> Self {
        let kernel = Self::of_machine(machine);
        if kernel.rank(&Self::own()).is_some() { Self::own() } else { kernel }
    }

    /// Returns the variant of this platform for which base images are commonly built.
    pub fn baseline(&self) -> Self {
        let (architecture, version) = self.normal();
        let variant = (architecture == "arm").then(|| format!("v{}", version.min(7)));
        Self { architecture: architecture.to_owned(), os: self.os.clone(), variant }
    }

    /// Returns it as an entry of a placement, in the form that `manager::constraint::platforms` describes.
    pub fn entry(&self) -> object::Platform {
        let architecture = match self.normal() {
            (name @ "arm", version @ 5..=8) | (name @ "amd64", version @ 2..=4) => format!("{name}/v{version}"),
            (name, _) => format!("{name:.32}"),
        };
        let os = if self.os == "linux" { String::new() } else { format!("{:.32}", self.os) };
        object::Platform { architecture, os }
    }

    /// Reads what [`Self::entry`] writes for Linux.
    pub fn of_entry(entry: &object::Platform) -> Option<Self> {
        let name = entry.architecture.to_lowercase();
        (entry.os.is_empty() && !name.is_empty()).then(|| Self::of_machine(normal_architecture(&name)))
    }

    /// Whether an emulator of this platform runs the image. One for 64 bits runs no programs for 32.
    pub fn emulates(&self, image: &Self) -> bool {
        self.normal().0 == image.normal().0 && self.rank(image).is_some()
    }

    /// Reads what [`Display`](std::fmt::Display) writes.
    pub fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        let os = parts.next().unwrap_or_default();
        let architecture = parts.next().unwrap_or_default();
        Self { architecture, os, variant: parts.next() }
    }

    /// How well an image suits this platform: lower is better, and `None` does not run.
    pub fn rank(&self, image: &Self) -> Option<usize> {
        let own = self.normal();
        let older_arm = |newest| (5..=newest).rev().map(|version| ("arm", version));
        let fallbacks: Vec<_> = match own {
            ("amd64", level) => {
                (2..level.min(5)).rev().map(|it| ("amd64", it)).chain([("amd64", 0), ("386", 0)]).collect()
            }
            ("arm64", _) => older_arm(8).collect(),
            ("arm", version) => older_arm(version).collect(),
            _ => Vec::new(),
        };
        [own].into_iter().chain(fallbacks).position(|it| image.os == self.os && it == image.normal())
    }

    /// The architecture, and the number of its variant.
    fn normal(&self) -> (&str, u8) {
        let architecture = normal_architecture(&self.architecture);
        let version = match (architecture, self.variant.as_deref().unwrap_or_default().trim_start_matches('v')) {
            ("arm", "") => 7,
            (_, "") | ("amd64", "1") | ("arm64", "8" | "8.0") | ("riscv64", "rva20u64") | ("ppc64le", "power8") => 0,
            (_, version) => version.parse().unwrap_or(u8::MAX),
        };
        (architecture, version)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variant = self.variant.iter().filter(|it| !it.is_empty()).map(|it| format!("/{it}")).collect::<String>();
        // The words come from a registry.
        let text = format!("{}/{}{variant}", self.os, self.architecture).replace(char::is_control, " ");
        write!(f, "{text:.100}")
    }
}

/// The level of this processor in the x86-64 ABI, if it is above the first.
#[cfg(target_arch = "x86_64")]
fn amd64_level() -> Option<usize> {
    macro_rules! has {
        ($($feature:tt)*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
    }
    let levels = [
        has!("cmpxchg16b" "popcnt" "sse3" "ssse3" "sse4.1" "sse4.2"),
        has!("avx" "avx2" "bmi1" "bmi2" "f16c" "fma" "lzcnt" "movbe" "xsave"),
        has!("avx512f" "avx512bw" "avx512cd" "avx512dq" "avx512vl"),
    ];
    Some(1 + levels.into_iter().take_while(|has| *has).count()).filter(|level| *level > 1)
}

#[cfg(not(target_arch = "x86_64"))]
const fn amd64_level() -> Option<usize> {
    None
}

fn normal_architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" => "386",
        other => other,
    }
}
