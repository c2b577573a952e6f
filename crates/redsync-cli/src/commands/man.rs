//! `man`: prints the manual page. clap_mangen renders the program and each subcommand, and this
//! module joins them into one page and appends the tables from `help`.

use std::fmt::Write;
use std::io;

use clap::{Arg, Command, CommandFactory};
use clap_mangen::Man;

use crate::cli::Cli;
use crate::exit::{Exit, codes};
use crate::help::{
    DURATIONS, Example, FILES, LOCAL_STORES, MORE_EXAMPLES, MORE_UNITS, ON_CALENDAR, Row,
    SAMPLE_SCHEDULES, SCHEDULE_RULES, SEE_ALSO, SUBSECTIONS, Section, TOPICS, Topic,
    VARIABLES_READ, VARIABLES_SET,
};
use crate::report::{Failure, print};

/// Prints one page for all commands.
pub(crate) fn man() -> Result<Exit, Failure> {
    let page =
        render().map_err(|error| Failure::system("cannot generate the manual page", &error))?;
    print(&page)?;
    Ok(Exit::Success)
}

fn render() -> io::Result<String> {
    // The title only has room for one line of the version.
    let mut command = Cli::command().version(env!("CARGO_PKG_VERSION"));
    command.build();

    let main = Man::new(command.clone().mut_args(for_manual));
    let mut page = Vec::new();
    main.render_title(&mut page)?;
    main.render_name_section(&mut page)?;
    main.render_synopsis_section(&mut page)?;
    main.render_description_section(&mut page)?;
    main.render_options_section(&mut page)?;
    let mut page = String::from_utf8_lossy(&page).into_owned();

    // `run` comes first, because the others refer to it.
    let mut topics: Vec<&Topic> = TOPICS.iter().collect();
    topics.sort_by_key(|topic| topic.name != "run");

    let mut described = Vec::new();
    page.push_str(".SH COMMANDS\n");
    for topic in &topics {
        if let Some(subcommand) = command.find_subcommand(topic.name) {
            page.push_str(&subsection(subcommand.clone(), &mut described)?);
            page.push_str(&subsection_end(topic));
        }
    }
    page.push_str(&titled_tables(SUBSECTIONS));
    page.push_str(&titled_tables(&[
        SAMPLE_SCHEDULES,
        SCHEDULE_RULES,
        ON_CALENDAR,
    ]));
    let _ = write!(
        page,
        ".SS Durations\n{}\n{}\n",
        escaped(DURATIONS),
        escaped(MORE_UNITS)
    );

    page.push_str(".SH \"EXIT STATUS\"\n");
    page.push_str(&table(codes::ALL));

    page.push_str(".SH \"ENVIRONMENT\"\n");
    page.push_str(&table(&VARIABLES_READ.concat()));
    page.push_str(".SS \"Variables set for the command\"\n");
    page.push_str(&table(&VARIABLES_SET.concat()));

    page.push_str(".SH \"FILES\"\n");
    page.push_str(&table(FILES));
    page.push_str(&titled_tables(&[LOCAL_STORES]));

    page.push_str(".SH EXAMPLES\n");
    for topic in topics.iter().filter(|topic| topic.situation.is_none()) {
        page.push_str(&examples(topic.examples));
    }
    page.push_str(&examples(MORE_EXAMPLES));

    let _ = write!(page, ".SH \"SEE ALSO\"\n{}\n", escaped(SEE_ALSO));
    Ok(page)
}

/// Renders a subcommand as one subsection. Options that are already `described` are only listed by
/// name. The others are added to `described`.
fn subsection(command: Command, described: &mut Vec<Arg>) -> io::Result<String> {
    let title = command
        .get_display_name()
        .unwrap_or(command.get_name())
        .replace('-', " ");

    let mut repeated = Vec::new();
    let own = command.mut_args(|argument| {
        // The top of the page describes the common options.
        if argument.is_global_set() || argument.is_hide_set() || argument.get_id() == "help" {
            return argument.hide(true);
        }

        let is_same = |other: &Arg| {
            other.get_id() == argument.get_id() && other.get_help() == argument.get_help()
        };
        if let Some(long) = argument.get_long()
            && described.iter().any(is_same)
        {
            repeated.push(format!("--{long}"));
            return argument.hide(true);
        }

        described.push(argument.clone());
        for_manual(argument)
    });
    let repeated = if repeated.is_empty() {
        String::new()
    } else {
        format!(
            ".PP\nThese options work as they do for run: {}.\n",
            escaped(&repeated.join(", "))
        )
    };

    let has_options = own.get_arguments().any(|argument| !argument.is_hide_set());
    let man = Man::new(own);
    let mut text = Vec::new();
    man.render_synopsis_section(&mut text)?;
    man.render_description_section(&mut text)?;
    if has_options {
        man.render_options_section(&mut text)?;
    }

    // clap_mangen's section headings become paragraph breaks within the subsection.
    let text = String::from_utf8_lossy(&text);
    let lines = text.lines().map(|line| {
        if line.starts_with(".SH ") {
            ".PP"
        } else {
            line
        }
    });
    Ok(format!(
        ".SS \"{title}\"\n{}\n{repeated}",
        lines.collect::<Vec<_>>().join("\n")
    ))
}

/// Removes the settings that are meant for the help screens. clap_mangen would turn each heading
/// into a section, and omit the one-line description of an option that `-h` hides.
fn for_manual(argument: Arg) -> Arg {
    argument.help_heading(None).hide_short_help(false)
}

/// Renders the exit codes and examples of a subcommand that the general sections do not cover.
fn subsection_end(topic: &Topic) -> String {
    let mut own_codes = topic.exit_codes.to_vec();
    own_codes.retain(|code| *code != codes::FAILURE && !codes::ALL.contains(code));

    let mut text = ".PP\nExit codes, where they differ from EXIT STATUS below:\n".to_owned();
    text.push_str(&table(&own_codes));
    if let Some(situation) = topic.situation {
        let _ = writeln!(text, ".PP\nExamples, {}:", escaped(situation));
        text.push_str(&examples(topic.examples));
    }
    text
}

/// Renders each table as a subsection.
fn titled_tables(sections: &[Section]) -> String {
    let mut text = String::new();
    for (title, rows) in sections {
        let _ = write!(text, ".SS \"{}\"\n{}", escaped(title), table(rows));
    }
    text
}

fn table(rows: &[Row]) -> String {
    let mut section = String::new();
    for (word, meaning) in rows {
        let _ = write!(
            section,
            ".TP\n\\fB{}\\fR\n{}\n",
            escaped(word),
            escaped(meaning)
        );
    }
    section
}

fn examples(examples: &[Example]) -> String {
    let mut section = String::new();
    for example in examples {
        let purpose = escaped(example.purpose);
        let _ = write!(
            section,
            ".PP\n{purpose}\n.PP\n.RS 4\n.nf\n{}\n.fi\n.RE\n",
            escaped(example.script)
        );
    }
    section
}

/// Escapes text for roff. A reader must be able to copy commands from the page, and no line may
/// become a request.
fn escaped(text: &str) -> String {
    let text = text
        .replace('\\', "\\e")
        .replace('-', "\\-")
        .replace('\'', "\\(aq")
        .replace('`', "\\(ga");
    let text = text.replace('~', "\\(ti").replace('^', "\\(ha");

    let lines = text.lines().map(|line| {
        if line.starts_with('.') {
            format!("\\&{line}")
        } else {
            line.to_owned()
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}
