//! `completions`: prints a completion script. clap_complete generates it, and this module patches
//! it so that `redsync run`, `lead` and `once` complete a command after the lock's name, as the
//! shell would.

use clap::{Command, CommandFactory};
use clap_complete::{Generator, generate, shells};
use redsync_proto::words::Topic;

use crate::cli::{Cli, Shell};
use crate::exit::Exit;
use crate::report::{Failure, print};

pub(crate) fn completions(shell: Shell) -> Result<Exit, Failure> {
    print(&match shell {
        Shell::Bash => bash(),
        Shell::Zsh => zsh(),
        Shell::Fish => fish(),
    })?;
    Ok(Exit::Success)
}

fn bash() -> String {
    let script = generate_script(shells::Bash);
    // The last lines register the function that completes.
    let Some((functions, registration)) = script.rsplit_once("\nif [[") else {
        return script;
    };

    let registration = registration.replace("-F _redsync ", "-F _redsync_or_command ");
    let run = include_str!("run.bash").replace(WITH_VALUES, &options_with_values("|"));
    format!("{functions}{run}\nif [[{registration}")
}

fn zsh() -> String {
    // `*:::` passes only the words after the command's first one, so the script puts that word back
    // in front. Directly after a `--`, it passes the first word too.
    let command = "'*::command -- The command and its arguments:_default'";
    generate_script(shells::Zsh).replace(command, include_str!("run.zsh").trim_end())
}

fn fish() -> String {
    let run = include_str!("run.fish").replace(WITH_VALUES, &options_with_values(" "));
    // For fish, clap_complete leaves out the values of positional arguments.
    let topics = Topic::ALL.map(Topic::name).join(" ");
    let explain = format!(
        "complete -c redsync -n '__fish_redsync_using_subcommand explain' -f -a '{topics}'\n"
    );
    generate_script(shells::Fish) + &explain + &run
}

fn generate_script(shell: impl Generator) -> String {
    // Renders into memory, because clap_complete panics if it cannot write.
    let mut script = Vec::new();
    generate(shell, &mut Cli::command(), "redsync", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Returns the options of `run`, `lead` and `once` that take a value. `once` has all options of the
/// others.
fn options_with_values(separator: &str) -> String {
    let mut all = Cli::command();
    all.build();
    let arguments = all
        .find_subcommand("once")
        .into_iter()
        .flat_map(Command::get_opts);

    let mut options = Vec::new();
    for argument in arguments.filter(|argument| argument.get_action().takes_values()) {
        options.extend(argument.get_short().map(|short| format!("-{short}")));
        options.extend(argument.get_long().map(|long| format!("--{long}")));
    }
    options.join(separator)
}

/// The placeholder for those options in the scripts.
const WITH_VALUES: &str = "@OPTIONS_WITH_VALUES@";
