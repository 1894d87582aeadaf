//! Which images this machine runs.

use std::fmt;

use serde::{Deserialize, Serialize};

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

    /// Reads what [`Display`](std::fmt::Display) writes.
    pub fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        let (os, architecture) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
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
