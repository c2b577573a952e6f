//! No output shows a secret of an address.

use crate::support::{Machine, finish};
use redsync_testkit::addresses_with_secrets;

/// Each command gets every n-th address, with another kind of damage each time.
const STEP: usize = 97;

#[test]
fn no_output_shows_a_secret_of_an_address() {
    let machine = Machine::new();
    let commands: [&[&str]; 6] = [
        &["status", "job"],
        &["status", "--json", "job"],
        &["-v", "run", "--try", "job", "--", "true"],
        &["--json", "-v", "lock", "--try", "job"],
        &["doctor"],
        &["doctor", "--json"],
    ];
    let (mut told, mut runs) = (Vec::new(), 0);
    for (number, command) in commands.iter().enumerate() {
        for address in addresses_with_secrets()
            .iter()
            .skip(number * 7)
            .step_by(STEP)
        {
            let by_variable = finish(
                machine
                    .command(*command)
                    .env("REDSYNC_NODES", &address.text),
            );
            let by_option = machine.redsync(["--node", &address.text].iter().chain(*command));
            for outcome in [by_variable, by_option] {
                runs += 1;
                assert!(
                    !outcome.stderr.contains("lookup"),
                    "{:?} names another machine: {outcome}",
                    address.text
                );
                if address
                    .found_in(&format!("{}{}", outcome.stdout, outcome.stderr))
                    .is_some()
                {
                    told.push(format!("{:?} {command:?}: {outcome}", address.text));
                }
            }
        }
    }
    assert!(
        told.is_empty(),
        "{} of {runs} runs show a secret:\n{}",
        told.len(),
        told.join("\n")
    );
    assert!(runs > 500, "{runs}");
}
