//! Maps the OpenSSL cipher lists in `tls-ciphers` and `tls-ciphersuites` to rustls cipher suites.

use rustls::SupportedCipherSuite;
use rustls::crypto::ring::cipher_suite as suite;

/// A TLS 1.2 cipher suite with its OpenSSL name and the OpenSSL groups that include it.
struct Cipher {
    name: &'static str,
    groups: &'static str,
    suite: SupportedCipherSuite,
}

/// The supported TLS 1.2 suites, in the order of OpenSSL's `DEFAULT`.
static CIPHERS: [Cipher; 6] = [
    Cipher {
        name: "ECDHE-ECDSA-AES256-GCM-SHA384",
        groups: "aECDSA ECDSA AESGCM AES AES256 SHA384",
        suite: suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    },
    Cipher {
        name: "ECDHE-RSA-AES256-GCM-SHA384",
        groups: "aRSA AESGCM AES AES256 SHA384",
        suite: suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    },
    Cipher {
        name: "ECDHE-ECDSA-CHACHA20-POLY1305",
        groups: "aECDSA ECDSA CHACHA20",
        suite: suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    },
    Cipher {
        name: "ECDHE-RSA-CHACHA20-POLY1305",
        groups: "aRSA CHACHA20",
        suite: suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    },
    Cipher {
        name: "ECDHE-ECDSA-AES128-GCM-SHA256",
        groups: "aECDSA ECDSA AESGCM AES AES128 SHA256",
        suite: suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    },
    Cipher {
        name: "ECDHE-RSA-AES128-GCM-SHA256",
        groups: "aRSA AESGCM AES AES128 SHA256",
        suite: suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    },
];

/// The groups that include every supported suite.
const COMMON_GROUPS: &str = "ALL DEFAULT HIGH ECDHE EECDH kECDHE kEECDH TLSv1.2";

fn contains_word(words: &str, word: &str) -> bool {
    words.split_ascii_whitespace().any(|other| other == word)
}

impl Cipher {
    fn is_in(&self, group: &str) -> bool {
        self.name == group
            || contains_word(self.groups, group)
            || contains_word(COMMON_GROUPS, group)
    }
}

/// The selected suites, and the list entries that match no supported suite.
#[derive(Debug, Default, PartialEq)]
pub(super) struct CipherSelection {
    pub(super) suites: Vec<SupportedCipherSuite>,
    pub(super) unsupported: Vec<String>,
}

/// Evaluates an OpenSSL cipher list for TLS 1.2. An empty list selects all suites.
pub(super) fn select_tls12(list: &str) -> CipherSelection {
    let list = if list.is_empty() { "DEFAULT" } else { list };
    let (mut selected, mut banned, mut unsupported) =
        (Vec::<&Cipher>::new(), Vec::new(), Vec::new());
    for item in list.split([':', ',', ' ', ';']).filter(|item| !item.is_empty()) {
        let (sign, groups) = match item.as_bytes()[0] {
            sign @ (b'!' | b'-' | b'+') => (sign, &item[1..]),
            // Directives such as `@STRENGTH` do not matter for so few suites.
            b'@' => continue,
            _ => (b' ', item),
        };
        // `A+B` is the intersection of two groups.
        let matching =
            CIPHERS.iter().filter(|cipher| groups.split('+').all(|group| cipher.is_in(group)));
        let matching: Vec<&Cipher> = matching.collect();
        let is_matching = |cipher: &&Cipher| matching.iter().any(|other| other.name == cipher.name);
        match sign {
            b' ' => {
                if matching.is_empty() {
                    unsupported.push(groups.to_owned());
                }
                for cipher in matching {
                    let is_selected = selected.iter().any(|other| other.name == cipher.name);
                    if !is_selected && !banned.contains(&cipher.name) {
                        selected.push(cipher);
                    }
                }
            }
            b'+' => {
                let (last, first): (Vec<_>, Vec<_>) =
                    selected.iter().copied().partition(is_matching);
                selected = [first, last].concat();
            }
            _ => {
                selected.retain(|cipher| !is_matching(cipher));
                if sign == b'!' {
                    banned.extend(matching.iter().map(|cipher| cipher.name));
                }
            }
        }
    }
    CipherSelection { suites: selected.iter().map(|cipher| cipher.suite).collect(), unsupported }
}

/// Selects TLS 1.3 suites by name. An empty list selects all suites.
pub(super) fn select_tls13(list: &str) -> CipherSelection {
    let all = [
        ("TLS_AES_256_GCM_SHA384", suite::TLS13_AES_256_GCM_SHA384),
        ("TLS_CHACHA20_POLY1305_SHA256", suite::TLS13_CHACHA20_POLY1305_SHA256),
        ("TLS_AES_128_GCM_SHA256", suite::TLS13_AES_128_GCM_SHA256),
    ];
    if list.is_empty() {
        return CipherSelection {
            suites: all.map(|(_, suite)| suite).to_vec(),
            unsupported: Vec::new(),
        };
    }
    let mut selection = CipherSelection::default();
    for name in list.split(':').filter(|name| !name.is_empty()) {
        match all.iter().find(|(known, _)| *known == name) {
            Some((_, suite)) => selection.suites.push(*suite),
            None => selection.unsupported.push(name.to_owned()),
        }
    }
    selection
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_lists_are_parsed_like_openssl() {
        let check = |list: &str, names: &str, unsupported: &str| {
            let selection = select_tls12(list);
            let name_of = |suite: &SupportedCipherSuite| {
                CIPHERS.iter().find(|c| c.suite == *suite).expect("a known suite").name
            };
            let found: Vec<&str> = selection.suites.iter().map(name_of).collect();
            assert_eq!(
                (found.join(" "), selection.unsupported.join(" ")),
                (names.into(), unsupported.into())
            );
        };
        let all = CIPHERS.each_ref().map(|cipher| cipher.name).join(" ");
        check("", &all, "");
        check("HIGH:!aNULL:!MD5@STRENGTH", &all, "");
        check("ECDHE-RSA-AES128-GCM-SHA256", "ECDHE-RSA-AES128-GCM-SHA256", "");
        check(
            "ECDHE+CHACHA20:aRSA+AES128",
            "ECDHE-ECDSA-CHACHA20-POLY1305 ECDHE-RSA-CHACHA20-POLY1305 ECDHE-RSA-AES128-GCM-SHA256",
            "",
        );
        check(
            "!AES256:ALL:-aECDSA:+CHACHA20",
            "ECDHE-RSA-AES128-GCM-SHA256 ECDHE-RSA-CHACHA20-POLY1305",
            "",
        );
        check(
            "AES128-SHA256:DHE-RSA-AES256-GCM-SHA384",
            "",
            "AES128-SHA256 DHE-RSA-AES256-GCM-SHA384",
        );
    }

    #[test]
    fn tls13_suites_are_selected_by_full_name() {
        let selection = select_tls13("TLS_AES_128_GCM_SHA256:TLS_AES_128_CCM_SHA256");
        assert_eq!(selection.suites, [suite::TLS13_AES_128_GCM_SHA256]);
        assert_eq!(selection.unsupported, ["TLS_AES_128_CCM_SHA256"]);
        assert_eq!(select_tls13("").suites.len(), 3);
    }
}
