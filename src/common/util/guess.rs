//! Suggests the command line that the user probably meant when a program rejects the given one. The
//! suggestion is only printed, never run.
//!
//! Each program has a table of rules, one per line: `PATTERN => COMMAND # NOTE`. The first rule
//! that matches rewrites the command line, and this repeats until no rule matches. A line that
//! begins with `=>` offers another command for the preceding pattern. The program then prints only
//! the results that it would accept.
//!
//! | in a pattern   | matches                                                       |
//! |----------------|---------------------------------------------------------------|
//! | `a\|b`         | the next word, if it is one of these, ignoring case           |
//! | `{kind}`       | the next word, if the program can read it as that kind        |
//! | `{rest}`       | all remaining words, joined into one                          |
//! | `-a\|--b`      | one of these options, without a value                         |
//! | `-a\|--b=WORD` | the same with a value; WORD is one of the first two forms     |
//! | `!-a\|--b`     | a line without these options                                  |
//! | `.` and `..`   | the end of the words; any remaining words, which are dropped  |
//!
//! The rule's command replaces what was matched, and the rest of the line is kept. In the command,
//! `{kind}` is the value that this part of the pattern captured, `{kind:other}` is the same value
//! read as another kind, and `{1}` is the first word. Double quotes group text into one word. A
//! word in capitals is a placeholder for the user to fill in.
//!
//! A pattern that consists only of options translates another tool's option. It matches only if our
//! command does not have the pattern's first option, and has all the options that replace it.

use super::advice::{Advice, advice};

/// The largest edit distance at which a name is suggested. Two swapped letters count as two edits.
const TYPOS_MAX: usize = 2;

/// The most rules that are applied in succession. This limit ends a loop in a table.
const REWRITES_MAX: usize = 24;

/// Separates the words if `Program::read` expands one word into several. A command line cannot
/// contain this character.
pub(crate) const WORD_SEPARATOR: &str = "\0";

/// The prefix of a token that `init` prints. Such a token is a secret.
pub(crate) const TOKEN_START: &str = "quorlite1.";

/// A URL parameter is treated as secret if its name contains one of these words.
const SECRET_NAMES: [&str; 4] = ["secret", "token", "key", "password"];

/// Describes a program's command line to the rules.
pub(crate) trait Program {
    fn rules(&self) -> &'static str;

    fn commands(&self) -> Vec<String>;

    /// The options of a command, each with whether it takes a value.
    fn options(&self, command: &str) -> Vec<(String, bool)>;

    /// Returns what `{kind}` stands for, if the word is of that kind.
    fn read(&self, kind: &str, word: &str) -> Option<String>;
}

/// A command line without the program's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandLine {
    pub(crate) words: Vec<String>,
    pub(crate) options: Vec<LineOption>,
    /// Whether any rule has matched.
    pub(crate) is_rewritten: bool,
    /// The notes of the rules that have matched, which are printed before the command.
    notes: Vec<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LineOption {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
    /// Whether it is written as `name=value`.
    is_joined: bool,
}

/// A command to try, and the sentences that introduce it.
#[derive(Debug)]
pub(crate) struct Hint {
    notes: Vec<&'static str>,
    pub(crate) command: Advice,
}

struct Rule {
    pattern: &'static str,
    /// Each command with its note, which may be empty.
    commands: Vec<(&'static str, &'static str)>,
}

/// The values that a pattern has captured, each with its name in braces.
type Captures = Vec<(String, String)>;

/// Returns the command lines that the given words may mean. The caller must still check that each
/// is valid.
pub(crate) fn rewrite(program: &dyn Program, given: &[String]) -> Vec<CommandLine> {
    let rules = rules(program.rules());
    apply_rules(program, &rules, split(program, &rules, given), REWRITES_MAX)
}

/// Formats the hints as the last lines of a message. Returns `None` if there are no hints.
pub(crate) fn text(hints: &[Hint]) -> Option<String> {
    let paragraph = |Hint { notes, command }: &Hint| {
        let (mut lines, purposes): (Vec<&str>, Vec<&str>) =
            notes.iter().copied().partition(|note| !note.ends_with(':'));
        lines.push(purposes.first().copied().unwrap_or("Try:"));
        format!("{}\n  {command}", lines.join("\n"))
    };
    hints.iter().map(paragraph).reduce(|all, more| all + "\n" + &more)
}

impl LineOption {
    pub(crate) fn new(name: &str, value: String) -> Self {
        Self { name: name.to_owned(), value: Some(value), is_joined: false }
    }
}

impl Hint {
    pub(crate) fn note(&mut self, sentence: &'static str) {
        self.notes.push(sentence);
    }
}

impl CommandLine {
    pub(crate) fn command(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// The options, as the words of a command line.
    pub(crate) fn option_words(&self) -> Vec<String> {
        let words = |option: &LineOption| match (option.name.clone(), option.value.clone()) {
            (name, Some(value)) if option.is_joined || (value.starts_with('-') && value != "-") => {
                vec![format!("{name}={value}")]
            }
            (name, value) => [name].into_iter().chain(value).collect(),
        };
        self.options.iter().flat_map(words).collect()
    }

    /// Builds the hint to run `program` with these words, with any secrets replaced.
    pub(crate) fn hint(&self, program: &str, words: &[String]) -> Hint {
        let words = words.iter().map(|word| advice!("{}", without_secrets(word)));
        let command = advice!("{}", program).and(words);
        Hint { notes: self.notes.clone(), command }
    }
}

/// Replaces a token, a secret key, or the login or secret parameters of a URL with a visible
/// placeholder. A word that only looks like a secret is therefore never changed without the user
/// noticing.
fn without_secrets(word: &str) -> String {
    let value_at = if word.starts_with('-') { word.find('=').map_or(0, |at| at + 1) } else { 0 };
    let (option, value) = word.split_at(value_at);
    for (start, name) in [(TOKEN_START, "TOKEN"), ("AGE-SECRET-KEY-", "KEY")] {
        if value.starts_with(start) {
            return format!("{option}{name}");
        }
    }
    let (scheme, rest) = value.split_at(value.find("://").map_or(0, |at| at + "://".len()));
    if (if scheme.is_empty() { value } else { scheme }).contains(' ') {
        return word.to_owned();
    }
    let (location, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    let is_login = |login: &str| login.contains(':') || !(scheme.is_empty() || login.contains('/'));
    let location = match location.rsplit_once('@') {
        Some((login, host)) if is_login(login) => format!("LOGIN@{host}"),
        _ => location.to_owned(),
    };
    let hide = |pair: &str| match pair.split_once('=') {
        Some((name, _)) if SECRET_NAMES.iter().any(|secret| name.contains(secret)) => {
            format!("{name}=SECRET")
        }
        _ => pair.to_owned(),
    };
    let query: Vec<String> = query.split('&').map(hide).collect();
    format!("{option}{scheme}{location}{}", query.join("&"))
}

fn rules(table: &'static str) -> Vec<Rule> {
    let mut rules: Vec<Rule> = Vec::new();
    for (pattern, rest) in table.lines().filter_map(|line| line.split_once("=>")) {
        let (command, note) = rest.split_once(" # ").unwrap_or((rest, ""));
        match (pattern.trim(), rules.last_mut()) {
            ("", Some(rule)) => rule.commands.push((command, note)),
            (pattern, _) => rules.push(Rule { pattern, commands: vec![(command, note)] }),
        }
    }
    rules
}

/// Whether a word is an option. Negative numbers are not options, and neither is SQL that begins
/// with a `--` comment.
fn is_option(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or_default();
    let is_number = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    name.strip_prefix('-').is_some_and(|rest| !rest.is_empty() && !is_number(rest))
        && !name.contains(char::is_whitespace)
}

/// Separates words from options, and normalises the spelling of each option.
fn split(program: &dyn Program, rules: &[Rule], given: &[String]) -> CommandLine {
    let parts =
        rules.iter().flat_map(|rule| rule.pattern.split(' ')).filter(|part| is_option(part));
    let foreign: Vec<(&str, Option<&str>)> = parts
        .map(|part| {
            part.split_once('=').map_or((part, None), |(names, value)| (names, Some(value)))
        })
        .flat_map(|(names, value)| names.split('|').map(move |name| (name, value)))
        .collect();
    let all_options: Vec<_> =
        program.commands().iter().flat_map(|command| program.options(command)).collect();
    let (mut line, mut given) = (CommandLine::default(), given.iter().peekable());
    while let Some(word) = given.next() {
        if word == "--" || !is_option(word) {
            line.words.push(word.clone());
            if word == "--" {
                line.words.extend(given.by_ref().cloned());
            }
            continue;
        }
        let accepted = program.options(line.command());
        let names = accepted.iter().chain(&all_options).map(|entry| entry.0.as_str());
        let mut option =
            normalise_option(word, &accepted, names.chain(foreign.iter().map(|entry| entry.0)));
        let is_value = |next: &&String| match accepted.iter().find(|entry| entry.0 == option.name) {
            _ if option.value.is_some() || is_option(next) => false,
            Some((_, takes_value)) => *takes_value,
            None => {
                let mut values =
                    foreign.iter().filter(|entry| entry.0 == option.name).flat_map(|entry| entry.1);
                values.any(|value| match_word(program, value, next).is_some())
                    || all_options.contains(&(option.name.clone(), true))
            }
        };
        if let Some(value) = given.next_if(is_value) {
            option.value = Some(value.clone());
        }
        line.options.push(option);
    }
    line
}

/// Normalises one option: accepts `-name` for `--name` and the reverse, splits `-uNAME`, and
/// corrects a misspelling of one of the command's options.
fn normalise_option<'n>(
    word: &str,
    accepted: &[(String, bool)],
    mut known: impl Iterator<Item = &'n str>,
) -> LineOption {
    let (typed, value) = word.split_once('=').map_or((word, None), |pair| (pair.0, Some(pair.1)));
    let bare = |name: &str| name.trim_start_matches('-').to_owned();
    let plain = bare(typed).to_ascii_lowercase().replace('_', "-");
    let same = known.find(|name| *name == typed || (plain.len() > 1 && bare(name) == plain));
    let short =
        accepted.iter().find(|(name, takes)| *takes && name.len() == 2 && word.starts_with(name));
    if let (None, Some((name, _))) = (same, short) {
        return LineOption { name: name.clone(), value: Some(word[2..].into()), is_joined: false };
    }
    let near = || {
        let names: Vec<String> =
            accepted.iter().map(|entry| bare(&entry.0)).filter(|entry| entry.len() > 1).collect();
        let near = nearest(&plain, names.iter().map(String::as_str))?;
        accepted.iter().map(|entry| entry.0.as_str()).find(|name| bare(name) == near)
    };
    let name = same.or_else(near).unwrap_or(typed).to_owned();
    LineOption { name, value: value.map(str::to_owned), is_joined: value.is_some() }
}

/// Applies rules until none matches, and returns all results. A line is dropped if `left` rewrites
/// are not enough.
fn apply_rules(
    program: &dyn Program,
    rules: &[Rule],
    line: CommandLine,
    left: usize,
) -> Vec<CommandLine> {
    let Some(left) = left.checked_sub(1) else { return Vec::new() };
    let Some(next) = rules.iter().find_map(|rule| apply(program, rule, &line)) else {
        return vec![line];
    };
    next.into_iter().flat_map(|line| apply_rules(program, rules, line, left)).collect()
}

/// If the rule matches, returns the rewritten line for each of its commands.
fn apply(program: &dyn Program, rule: &Rule, line: &CommandLine) -> Option<Vec<CommandLine>> {
    let (rest, captures) = match_pattern(program, rule.pattern, line)?;
    let translates = rule.pattern.split(' ').all(|part| part.starts_with(['-', '!']));
    let accepted = program.options(line.command());
    let has = |name: &str| accepted.iter().any(|entry| entry.0 == name);
    let first = rule.pattern.split([' ', '=']).next().unwrap_or_default();
    let is_accepted =
        |entry: &LineOption| first.split('|').any(|name| name == entry.name) && has(&entry.name);
    if translates && line.options.iter().any(is_accepted) {
        return None;
    }
    let mut lines = Vec::new();
    for (command, note) in &rule.commands {
        let (mut next, mut words) = (rest.clone(), Vec::new());
        for part in parts(command) {
            if is_option(&part) {
                let (name, value) = part.split_once('=').unzip();
                let name = name.unwrap_or(&part).to_owned();
                if translates && !has(&name) {
                    return None;
                }
                let value = value.map(|value| fill(program, value, &captures));
                next.options.push(LineOption { name, value, is_joined: false });
            } else {
                words.extend(
                    fill(program, &part, &captures).split(WORD_SEPARATOR).map(str::to_owned),
                );
            }
        }
        next.words = if translates { [next.words, words] } else { [words, next.words] }.concat();
        next.notes
            .extend(Some(*note).filter(|text| !text.is_empty() && !line.notes.contains(text)));
        lines.push(CommandLine { is_rewritten: true, ..next });
    }
    Some(lines)
}

/// Matches a pattern. Returns the line without the matched parts, and the captured values.
fn match_pattern(
    program: &dyn Program,
    pattern: &str,
    line: &CommandLine,
) -> Option<(CommandLine, Captures)> {
    let (mut rest, mut captures) = (line.clone(), Captures::new());
    let is_among =
        |names: &str, entry: &LineOption| names.split('|').any(|name| name == entry.name);
    for part in pattern.split(' ') {
        if let Some(names) = part.strip_prefix('!') {
            rest.options.iter().all(|entry| !is_among(names, entry)).then_some(())?;
        } else if is_option(part) {
            let (names, wanted) =
                part.split_once('=').map_or((part, None), |pair| (pair.0, Some(pair.1)));
            let at = rest.options.iter().position(|entry| is_among(names, entry))?;
            match (wanted, rest.options.remove(at).value) {
                (Some(wanted), Some(value)) => {
                    captures.push((wanted.to_owned(), match_word(program, wanted, &value)?));
                }
                (None, None) => {}
                (None, Some(_)) | (Some(_), None) => return None,
            }
        } else if part == "." {
            rest.words.is_empty().then_some(())?;
        } else if part == ".." {
            rest.words.clear();
        } else {
            let word = rest.words.first()?.clone();
            let (count, read) = match part {
                "{rest}" => (rest.words.len(), rest.words.join(" ")),
                _ => (1, match_word(program, part, &word)?),
            };
            let position = format!("{{{}}}", line.words.len() - rest.words.len() + 1);
            captures.extend([(position, word), (part.to_owned(), read)]);
            rest.words.drain(..count);
        }
    }
    Some((rest, captures))
}

fn match_word(program: &dyn Program, part: &str, word: &str) -> Option<String> {
    let is_number = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let fits = match part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) {
        Some("any" | "other") => true,
        Some("number") => is_number,
        Some(kind) => return program.read(kind, word),
        None => part.split('|').any(|choice| choice.eq_ignore_ascii_case(word)),
    };
    fits.then(|| word.to_owned())
}

/// Splits a rule's command at the spaces outside double quotes.
fn parts(command: &str) -> Vec<String> {
    let mut is_quoted = false;
    let parts = command.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ' ' && !is_quoted
    });
    parts.filter(|part| !part.is_empty()).map(|part| part.replace('"', "")).collect()
}

/// Replaces each `{...}` in a part of a rule's command with the captured value.
fn fill(program: &dyn Program, part: &str, captures: &Captures) -> String {
    let Some((before, (name, after))) =
        part.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    else {
        return part.to_owned();
    };
    let (name, kind) = name.split_once(':').map_or((name, None), |pair| (pair.0, Some(pair.1)));
    let value = captures
        .iter()
        .find(|capture| capture.0 == format!("{{{name}}}"))
        .map_or("", |capture| &capture.1);
    let converted = kind.and_then(|kind| program.read(kind, value));
    [before, converted.as_deref().unwrap_or(value), &fill(program, after, captures)].concat()
}

/// The name that `typed` most likely misspells, shortens or lengthens.
pub(crate) fn nearest<'n>(typed: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let typed = typed.to_ascii_lowercase().replace('_', "-");
    let is_near = |(typos, name): &(usize, &str)| {
        // An additional word often changes the meaning, as with `--keep-days` and `--keep`.
        let is_longer = typed.strip_prefix(name).is_some_and(|more| !more.contains('-'));
        let is_part = name.starts_with(&typed) || is_longer;
        *typos <= TYPOS_MAX.min(typed.len() / 2) || (is_part && typed.len() > TYPOS_MAX)
    };
    names.map(|name| (distance(&typed, name), name)).filter(is_near).min().map(|(_, name)| name)
}

/// The Levenshtein distance: how many bytes must be added, removed or replaced to turn one text
/// into the other.
fn distance(from: &str, to: &str) -> usize {
    let mut above: Vec<usize> = (0..=to.len()).collect();
    for letter in from.bytes() {
        let mut row = vec![above[0] + 1];
        for (at, wanted) in to.bytes().enumerate() {
            let replaced = above[at] + usize::from(letter != wanted);
            row.push(replaced.min(above[at + 1] + 1).min(row[at] + 1));
        }
        above = row;
    }
    above[to.len()]
}

/// Returns a matching command line for each rule of a table. `sample` supplies a word of a given
/// kind.
#[cfg(test)]
pub(crate) fn samples(
    table: &'static str,
    sample: &dyn Fn(&str) -> &'static str,
) -> Vec<Vec<String>> {
    let choose = |choices: &str| match choices.strip_prefix('{') {
        Some(kind) => sample(kind.trim_end_matches('}')).to_owned(),
        None => choices.split('|').next().unwrap_or_default().to_owned(),
    };
    let line = |rule: &Rule| -> Vec<String> {
        let parts = rule.pattern.split(' ').filter(|part| !part.starts_with(['!', '.']));
        parts.flat_map(|part| part.split('=')).map(choose).collect()
    };
    rules(table).iter().map(line).collect()
}
