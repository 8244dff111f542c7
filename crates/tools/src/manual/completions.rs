//! Shell completion scripts. For a value that is not a keyword, the shell completes file names.

use clap::Command;
use tsubame_config::{Description, describe};

use super::summary;

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Returns the completion script for `shell`.
pub(crate) fn completions(shell: Shell, tools: &[Command]) -> String {
    match shell {
        Shell::Bash => bash(tools),
        Shell::Zsh => zsh(tools),
        Shell::Fish => fish(tools),
    }
}

fn bash(tools: &[Command]) -> String {
    let mut values = String::new();
    for directive in describe().filter(|directive| !directive.syntax.words.is_empty()) {
        let words = directive.syntax.words.join(" ");
        values.push_str(&format!("    --{}) words='{words}' ;;\n", directive.name));
    }
    let mut entries = String::new();
    for tool in tools {
        entries.push_str(&format!("    {}) words='{}' ;;\n", tool.get_name(), tool_words(tool)));
    }
    let names: Vec<_> = tools.iter().map(Command::get_name).collect();
    let options: Vec<_> = describe().map(|directive| format!("--{}", directive.name)).collect();
    format!(
        "# Completions of tsubame for bash.
_tsubame() {{
  local word=${{COMP_WORDS[COMP_CWORD]}} before=${{COMP_WORDS[COMP_CWORD-1]}} words=''
  COMPREPLY=()
  if ((COMP_CWORD == 1)); then
    words='{names} --help --version'
  else
    case ${{COMP_WORDS[1]}} in
{entries}    esac
  fi
  if [[ $before == --* ]]; then
    case $before in
{values}    esac
  elif [[ $word == -* && \" {names} \" != *\" ${{COMP_WORDS[1]}} \"* ]]; then
    words+=' {options}'
  fi
  mapfile -t COMPREPLY < <(compgen -W \"$words\" -- \"$word\")
}}
complete -o default -F _tsubame tsubame
",
        names = names.join(" "),
        options = options.join(" "),
    )
}

fn zsh(tools: &[Command]) -> String {
    let mut options = String::new();
    for directive in describe() {
        let values = match directive.syntax.words.as_slice() {
            [] => "_files".to_owned(),
            words => format!("({})", words.join(" ")),
        };
        // Brackets and colons are special in `_arguments` specs.
        let summary =
            first_sentence(&directive).replace(':', "\\:").replace('[', "\\[").replace(']', "\\]");
        let option = format!("--{}[{summary}]:value:{values}", directive.name);
        options.push_str(&format!("    {}\n", quoted(&option, "'\\''")));
    }
    let mut entries = String::new();
    for tool in tools {
        let described =
            format!("{}:{}", tool.get_name(), strip_backticks(&summary(tool)).replace(':', "\\:"));
        entries.push_str(&format!("    {}\n", quoted(&described, "'\\''")));
    }
    let mut after = String::new();
    for tool in tools {
        let words = tool_words(tool);
        after
            .push_str(&format!("    {}) compadd -- {words}; _files; return ;;\n", tool.get_name()));
    }
    format!(
        "#compdef tsubame
# Completions of tsubame for zsh.
_tsubame() {{
  local -a tools options
  tools=(
{entries}  )
  options=(
{options}  )
  if ((CURRENT == 2)); then
    _describe -t commands command tools
  fi
  case $words[2] in
{after}  esac
  _arguments $options '*:file:_files'
}}
if [[ $funcstack[1] == _tsubame ]]; then _tsubame \"$@\"; else compdef _tsubame tsubame; fi
"
    )
}

fn fish(tools: &[Command]) -> String {
    let mut script = "# Completions of tsubame for fish.\n".to_owned();
    for tool in tools {
        let summary = quoted(&strip_backticks(&summary(tool)), "\\'");
        let name = tool.get_name();
        script.push_str(&format!(
            "complete -c tsubame -n __fish_is_first_token -a {name} -d {summary}\n"
        ));
        let words = tool_words(tool);
        script.push_str(&format!(
            "complete -c tsubame -n '__fish_seen_subcommand_from {name}' -a '{words}'\n"
        ));
    }
    let names: Vec<_> = tools.iter().map(Command::get_name).collect();
    let is_server = format!("not __fish_seen_subcommand_from {}", names.join(" "));
    for directive in describe() {
        let summary = quoted(&first_sentence(&directive), "\\'");
        let values = match directive.syntax.words.as_slice() {
            [] => String::new(),
            words => format!(" -f -a '{}'", words.join(" ")),
        };
        script.push_str(&format!(
            "complete -c tsubame -n '{is_server}' -l {} -r{values} -d {summary}\n",
            directive.name
        ));
    }
    script
}

/// Returns the long options of a tool and the keywords that it accepts, separated by spaces.
fn tool_words(tool: &Command) -> String {
    let options = tool.get_arguments().filter_map(|arg| Some(format!("--{}", arg.get_long()?)));
    let keywords = tool.get_positionals().flat_map(|arg| arg.get_possible_values());
    let mut words: Vec<String> = keywords.map(|word| word.get_name().to_owned()).collect();
    words.extend(tool.get_subcommands().map(|action| action.get_name().to_owned()));
    words.extend(options);
    words.join(" ")
}

/// Returns the first sentence of the summary, for a one-line description.
fn first_sentence(directive: &Description) -> String {
    let text = strip_backticks(&directive.summary);
    let end = text.find(". ").unwrap_or(text.len());
    text[..end].trim_end_matches('.').to_owned()
}

fn strip_backticks(text: &str) -> String {
    text.replace('`', "")
}

/// Wraps `text` in single quotes. `quote` is the shell's escape for a single quote.
fn quoted(text: &str, quote: &str) -> String {
    format!("'{}'", text.replace('\'', quote))
}
