//! The Lua that a front puts before each script.

use super::quirk::Quirk;

/// Returns the lines that give a script the `quirks`. `None` if none of them concerns scripts.
pub(super) fn prelude(quirks: &[Quirk]) -> Option<String> {
    let setting = |quirk: &Quirk| {
        Some(match quirk {
            Quirk::InfoWithout(field) => format!("quirks.fields['{field}'] = false\n"),
            Quirk::InfoShows(field, value) => format!("quirks.fields['{field}'] = '{value}'\n"),
            Quirk::InfoWithoutSection(heading) => {
                format!("quirks.hidden_sections['{heading}'] = true\n")
            }
            Quirk::BarsInScripts(command) => format!("quirks.barred['{command}'] = true\n"),
            Quirk::DeclaredKeysOnly => "quirks.declared_keys_only = true\n".to_owned(),
            Quirk::ScoresAsNumbers => "quirks.scores_as_numbers = true\n".to_owned(),
            Quirk::PublishCountsZero => "quirks.publish_counts_zero = true\n".to_owned(),
            Quirk::PxOf32Bits => "quirks.px_of_32_bits = true\n".to_owned(),
            Quirk::CapsExpiryAt(millis) => format!("quirks.longest_expiry = {millis}\n"),
            Quirk::ScriptsInDatabaseZero => "redis.call('SELECT', 0)\n".to_owned(),
            Quirk::ExpiresBeforePexpire(key) => format!("quirks.expiring = '{key}'\n"),
            Quirk::FailsToSet(key) => format!("quirks.unwritable = '{key}'\n"),
            Quirk::NoGlobalUnpack => {
                "local table, unpack = setmetatable({unpack = unpack}, {__index = table}), nil\n"
                    .to_owned()
            }
            Quirk::IntegersOf32Bits => "local whole = string\n\
                 local string = setmetatable({format = function(form, number)\n\
                 return whole.format(form, form == '%d' and number >= 2 ^ 31 and -2 ^ 31 or number)\n\
                 end}, {__index = whole})\n"
                .to_owned(),
            _ => return None,
        })
    };
    let settings: String = quirks.iter().filter_map(setting).collect();
    (!settings.is_empty()).then(|| format!("{}{settings}", include_str!("prelude.lua")))
}
