//! Detects a variable that nothing has expanded, such as `$(NAME)` in a Kubernetes ConfigMap.
//! Messages hide most of a URL, so its author could not see that.

/// True if `text` contains `$NAME`, `$(NAME)`, `${NAME}` or a template's `{{`.
pub(crate) fn has_variable(text: &str) -> bool {
    let begins_name = |rest: &str| {
        let rest = rest.trim_prefix(['(', '{']);
        rest.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '_')
    };
    text.contains("{{") || text.split('$').skip(1).any(begins_name)
}

/// True if `word` is a variable and nothing else. Many real passwords contain a `$`.
#[cfg(feature = "redis")]
pub(crate) fn is_variable(word: &str) -> bool {
    word.starts_with(['$', '{']) && has_variable(word)
}

/// How a message names such a variable. It never quotes the text, which may be a password.
pub(crate) const UNEXPANDED: &str = "a variable that was not expanded, such as $(NAME) or ${NAME}";

pub(crate) const EXPAND: &str = "write its value, or set the URL where variables are expanded";
