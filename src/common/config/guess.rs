//! Suggests the `quorlited` command line that the user probably meant, for example when they used
//! the flags of another server. `util::guess` explains the syntax of `RULES`.

use std::ffi::OsString;

use super::arguments::ServerArguments;
use super::flags::{self, FlagKind};
use crate::common::os;
use crate::common::util::advice::absolute;
use crate::common::util::guess::{self, CommandLine, Hint, LineOption, Program, TOKEN_START};

const RULES: &str = r#"
start|serve|server|run|up|daemon|standalone =>
version .                           => -version
-v|-V                               => -version
init|bootstrap|setup|create .       => init DIR
bootstrap|setup|create              => init
join {address}                      => -join={address} # The command join takes a token of init; addresses go with -join.
join {directory} .                  => join TOKEN {directory}
join .                              => join TOKEN DIR
rekey .                             => rekey -keep=ID,ID DIR
log|forget|adopt .                  => {1} DIR
rescue .                            => rescue DIR FILE
-token|-join-token={any} .          => join TOKEN DIR
-token|-join-token={any} {other}    => join TOKEN {other}

-d|-D|-data|-dir|-data-dir|-datadir|-data-path|-directory|-path|-db|-db-path|-dbpath|-database|-store={any} => {any}
-id|-name|-node|-node-name|-server-id={any} => -node-id={any}

-p|-port|-http-port|-api-port={number} -H|-host|-bind|-listen|-address|-addr|-ip={any} => -http-addr={any}:{number}
-p|-port|-http-port|-api-port={number}      => -http-addr=localhost:{number}
-l|-H|-host|-bind|-bind-addr|-bind-address|-listen|-listen-addr|-listen-client-urls|-http|-http-listen-addr|-address|-addr|-ip={any} => -http-addr={any:http}
-raft-port|-peer-port|-cluster-port={number} => -raft-addr=localhost:{number}
-raft|-raft-bind|-raft-listen|-peer-addr|-cluster-addr|-listen-peer-urls={any} => -raft-addr={any:raft}
-advertise|-advertise-addr|-advertise-client-urls={any} => -http-adv-addr={any:http}
-raft-advertise|-initial-advertise-peer-urls={any} => -raft-adv-addr={any:raft}
-peer|-peers|-seed|-seeds|-cluster|-leader|-primary|-replicaof|-retry-join={any} => -join={any:raft}
-replica|-read-replica|-read-only|-readonly|-non-voter|-nonvoter|-learner => -raft-non-voter
-expect|-nodes|-cluster-size={number}       => -bootstrap-expect={number}
-secret|-secret-file={any}                  => -cluster-secret=FILE # The secret goes in a file.

-cert|-cert-file|-certificate|-tls-cert|-tls-cert-file|-tls-certificate|-ssl-cert|-https-cert={any} => -http-cert={any}
-key|-key-file|-tls-key|-tls-key-file|-tls-private-key-file|-ssl-key|-https-key={any} => -http-key={any}
-ca|-ca-cert|-ca-file|-cacert|-tls-ca|-tls-ca-cert|-tls-ca-cert-file|-ssl-ca|-trusted-ca-file={any} => -http-ca-cert={any}
-client-cert-auth|-mtls|-tls-verify-client  => -http-verify-client
-peer-cert|-peer-cert-file|-raft-cert={any} => -node-cert={any}
-peer-key|-peer-key-file|-raft-key={any}    => -node-key={any}
-tls|-ssl|-https !-http-cert                => -http-cert=FILE -http-key=FILE # The command init makes the certificates for a cluster. With your own:
-tls|-ssl|-https                            =>
-users|-users-file|-auth-file|-auth-config={any} => -auth={any}
-u|-user|-username|-password|-pass|-requirepass={any} => # No flag takes a password: add users to the running node with the client's command users.
-cors|-cors-origin|-allow-origin={any}      => -http-allow-origin={any}
-allow-host|-allowed-hosts={any}            => -http-allow-host={any}
-socket|-unix-socket|-unixsocket={any}      => -http-socket={any}

-backup-interval|-backup-every={other} -backup|-backups|-backup-to|-backup-url|-backup-dir|-auto-backup={any} => -auto-backup={any:url}?interval={other} # The client's command backups add does this for all nodes.
-backup-schedule|-backup-cron={other} -backup|-backups|-backup-to|-backup-url|-backup-dir|-auto-backup={any} => -auto-backup={any:url}?schedule={other} # The client's command backups add does this for all nodes.
-backup-interval|-backup-every={other}      => -auto-backup=file:///FOLDER?interval={other} # The client's command backups add does this for all nodes.
-backup|-backups|-backup-to|-backup-url|-backup-dir|-replicate|-s3={any} => -auto-backup={any:url}
-restore|-restore-from|-restore-url={any}   => -auto-restore={any:url}
-foreign-keys                               => -fk
-memory|-mem|-max-memory|-maxmemory|-memory-limit={any} => -memory-max={any}
-max-connections|-max-conns|-maxclients={number} => -http-max-conns={number}
-log-level|-loglevel={any}                  => -raft-log-level={any:upper}
-verbose|-debug                             => -raft-log-level=DEBUG
-slow-query|-slow-queries|-slow-query-log|-slow-log|-log-queries={any} => -query-log={any}
-extension|-load-extension={any}            => -extensions-path={any}
-log-file|-logfile={any}                    => # The log goes to standard error.
-daemon|-daemonize|-detach|-background      => # A node stays in the foreground; the page install sets up a service.
-c|-config|-config-file={any}               => # There is no file of flags, but the command init remembers them.
-on-disk|-foreground                        =>
"#;

/// The commands, each with the number of words that follow it.
const COMMANDS: [(&str, usize); 7] = [
    ("init", 1),
    ("join", 2),
    ("rekey", 1),
    ("log", 1),
    ("forget", 1),
    ("rescue", 2),
    ("adopt", 1),
];

/// Flags whose value is an address, each with its kind in the rules.
const ADDRESSES: [(&str, &str); 3] =
    [("-http-addr", "http"), ("-raft-addr", "raft"), ("-join", "raft")];

/// Describes the server's flags to the rewrite engine.
struct Server;

impl Program for Server {
    fn rules(&self) -> &'static str {
        RULES
    }

    fn commands(&self) -> Vec<String> {
        Vec::new()
    }

    fn options(&self, _: &str) -> Vec<(String, bool)> {
        let takes_value = |kind| !matches!(kind, FlagKind::Switch(_));
        flags::all().map(|flag| (format!("-{}", flag.0), takes_value(flag.1))).collect()
    }

    fn read(&self, kind: &str, word: &str) -> Option<String> {
        let each =
            |port| word.split(',').map(|item| address(item, port)).collect::<Vec<_>>().join(",");
        match kind {
            "address" => (word.contains(':') && !word.starts_with(TOKEN_START)).then(|| each(4002)),
            "directory" if word == "-" || word.starts_with(TOKEN_START) => None,
            "directory" => (!os::fs::is_file(word.as_ref())).then(|| word.to_owned()),
            "http" => Some(each(4001)),
            "raft" => Some(each(4002)),
            "upper" => Some(word.to_ascii_uppercase()),
            "url" if !word.contains("://") && !word.ends_with(".json") => {
                Some(format!("file://{}", absolute(word.as_ref())))
            }
            _ => None,
        }
    }
}

/// Converts a URL, a host or a port to `HOST:PORT`. `port` is the default.
fn address(word: &str, port: u16) -> String {
    let host = word.rsplit('@').next().unwrap_or(word);
    let host = host.split_once("://").map_or(host, |parts| parts.1).trim_end_matches('/');
    match host.parse::<u16>() {
        Ok(port) => format!("localhost:{port}"),
        Err(_) if host.is_empty() || host.contains(':') => host.to_owned(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// Returns the command lines that the arguments may mean. A line that is already correct is
/// suggested only if `is_misdirected`, which means that it was given to the client by mistake.
pub(crate) fn hints(given: &[String], is_misdirected: bool) -> Vec<Hint> {
    let hint = |mut line: CommandLine| {
        let words = arguments(&mut line)?;
        let typed =
            ServerArguments::read(given.iter().skip(flags_start(given)).map(OsString::from));
        let is_well_formed =
            typed.is_ok_and(|parsed| parsed.rest.len() + flags_start(given) == line.words.len());
        if is_well_formed && !line.is_rewritten && !is_misdirected {
            return None;
        }
        Some(line.hint("quorlited", &words))
    };
    guess::rewrite(&Server, given).into_iter().filter_map(hint).collect()
}

/// Suggests a command line with the flag that `name` may mean, and a placeholder for its value.
pub(crate) fn flag_named(name: &str) -> Option<Hint> {
    let line = guess::rewrite(&Server, &[format!("-{name}=1")]).pop()?;
    let [flag] = line.options.as_slice() else { return None };
    let (name, takes_value) = Server.options("").into_iter().find(|entry| entry.0 == flag.name)?;
    let words = [Some(name), takes_value.then(|| "VALUE".into()), Some("DIR".into())];
    Some(line.hint("quorlited", &words.into_iter().flatten().collect::<Vec<_>>()))
}

/// The index of the first flag: 1 if the line starts with a command, otherwise 0.
fn flags_start(words: &[String]) -> usize {
    usize::from(words.first().is_some_and(|first| COMMANDS.iter().any(|entry| entry.0 == first)))
}

/// Adjusts a line that assumes a single port, as other servers have. Our nodes communicate on a
/// second port, which is usually the HTTP port plus one.
fn complete_ports(line: &mut CommandLine) {
    let value = |name: &str| line.options.iter().find(|option| option.name == name)?.value.clone();
    let next = |address: String| {
        let (host, port) = address.rsplit_once(':')?;
        let port = port.parse::<u16>().ok().filter(|port| *port != 4001)?.checked_add(1)?;
        Some(format!("{host}:{port}"))
    };
    // Do this only for a local address, because any other would expose the second port to the
    // network.
    let is_local = |addr: &String| addr.starts_with("localhost:") || addr.starts_with("127.");
    if value("-raft-addr").is_none()
        && let Some(raft) = value("-http-addr").filter(is_local).and_then(next)
    {
        line.options.push(LineOption::new("-raft-addr", raft));
    }
    let to_raft =
        |addr: &str| addr.strip_suffix(":4001").map_or(addr.into(), |host| format!("{host}:4002"));
    for option in line.options.iter_mut().filter(|option| option.name == "-join") {
        let all = option.value.take().unwrap_or_default();
        option.value = Some(all.split(',').map(to_raft).collect::<Vec<String>>().join(","));
    }
}

/// Completes a line and puts its words in order. Returns `None` if the server would not accept the
/// result.
fn arguments(line: &mut CommandLine) -> Option<Vec<String>> {
    for option in &mut line.options {
        let kind = ADDRESSES.iter().find(|entry| entry.0 == option.name);
        if let (Some((_, kind)), Some(value)) = (kind, &mut option.value) {
            let fixed = Server.read(kind, value)?;
            line.is_rewritten |= std::mem::replace(value, fixed) != *value;
        }
    }
    if line.is_rewritten {
        complete_ports(line);
    }
    let flags = line.option_words();
    if flags == ["-version"] && line.words.is_empty() {
        return Some(flags);
    }
    let wanted =
        COMMANDS.iter().find(|entry| entry.0 == line.command()).map_or(1, |entry| entry.1 + 1);
    if line.words.len() + 1 == wanted && line.command() != "rescue" {
        line.words.push("DIR".to_owned());
    }
    let read = || ServerArguments::read(flags.iter().map(OsString::from));
    let are_valid = match line.command() {
        "rekey" => line.is_rewritten,
        "help" => false,
        "log" | "forget" | "rescue" | "adopt" => flags.is_empty(),
        _ => read().is_ok_and(|parsed| parsed.rest.is_empty() && !parsed.wants_help),
    };
    let (command, operands) = line.words.split_at(flags_start(&line.words));
    (are_valid && line.words.len() == wanted).then(|| [command, &flags, operands].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meant(line: &str) -> String {
        let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        hints(&words, false).iter().map(|hint| hint.command.to_string()).collect()
    }

    #[test]
    fn wrong_lines_get_the_right_one() {
        for (line, right) in [
            ("--tls-cert c --tls-key k d", "-http-cert c -http-key k d"),
            ("--port 5001 --data-dir d", "-http-addr localhost:5001 -raft-addr localhost:5002 d"),
            ("--data-dir d --join db1:4001", "-join db1:4002 d"),
            ("--backup s3://key:secret@b/a d", "-auto-backup s3://LOGIN@b/a d"),
            ("--join=quorlite1.secret --data-dir d", "-join=TOKEN d"),
            ("serve --host 0.0.0.0 -p 80", "-http-addr 0.0.0.0:80 DIR"),
            ("start d --listen=http://db1", "-http-addr db1:4001 d"),
            ("d -fk=false --node_id 7", "-fk=false -node-id 7 d"),
            ("-http-adr :1 d", "-http-addr :1 d"),
            ("-http-addr 5001 d", "-http-addr localhost:5001 -raft-addr localhost:5002 d"),
            ("join db1:4002 d", "-join db1:4002 d"),
            (
                "join quorlite1.secret d --port 1",
                "join -http-addr localhost:1 -raft-addr localhost:2 TOKEN d",
            ),
            ("--backup /nas --password secret d", "-auto-backup file:///nas d"),
            (
                "d --backup-dir /nas --backup-interval 1h",
                "-auto-backup 'file:///nas?interval=1h' d",
            ),
            ("init", "init DIR"),
            ("version", "-version"),
            ("", "DIR"),
        ] {
            assert_eq!(meant(line), format!("quorlited {right}"), "{line}");
        }
    }

    #[test]
    fn correct_and_unrecognised_lines_get_no_hint() {
        for line in ["d", "-fk d", "init d", "join t d", "log d", "a b", "-nonsense d", "help x"] {
            assert_eq!(meant(line), "", "{line}");
        }
    }

    #[test]
    fn every_rule_gives_a_line_that_the_server_reads() {
        let sample = |kind: &str| if kind == "address" { "a:1" } else { "7" };
        for words in guess::samples(RULES, &sample) {
            assert!(!hints(&words, true).is_empty(), "{words:?}");
        }
    }
}
