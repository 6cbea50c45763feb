//! A small lexer for Rust, which separates code from comments and literals, and counts braces.

/// Returns the lines of a file with spaces in place of comments and literals. All else stays in its line and column.
pub(crate) fn code_of(text: &str) -> Vec<String> {
    let mut code = String::with_capacity(text.len());
    // Everything before `copied` is in `code`.
    let (bytes, mut copied, mut at) = (text.as_bytes(), 0, 0);
    while at < bytes.len() {
        let len = match bytes[at] {
            b'r' if !matches!(bytes.get(at + 1), Some(b'"' | b'#')) => 0,
            b'/' | b'"' | b'\'' | b'r' => {
                skipped(&text[at..], text[copied..at].chars().next_back())
            }
            _ => 0,
        };
        if len == 0 {
            at += 1;
            continue;
        }
        code += &text[copied..at];
        for (n, line) in text[at..at + len].split('\n').enumerate() {
            code += if n == 0 { "" } else { "\n" };
            code += &" ".repeat(line.chars().count());
        }
        at += len;
        copied = at;
    }
    code += &text[copied..];
    code.lines().map(str::to_owned).collect()
}

/// Returns the length of a comment or a literal that begins here, in bytes; 0 if none does.
fn skipped(rest: &str, before: Option<char>) -> usize {
    let in_word = before.is_some_and(|c| c.is_alphanumeric() || c == '_');
    if rest.starts_with("//") {
        return rest.find('\n').unwrap_or(rest.len());
    }
    if rest.starts_with("/*") {
        return rest.find("*/").map_or(rest.len(), |end| end + 2);
    }
    if let Some(rest) = rest.strip_prefix('"') {
        return 1 + quoted(rest, '"');
    }
    if rest.starts_with('r') && !in_word {
        return raw(rest);
    }
    // A lifetime has no quote after its first letter.
    let is_char = rest.starts_with('\'')
        && (rest.starts_with("'\\") || rest[1..].chars().nth(1) == Some('\''));
    if is_char { 1 + quoted(&rest[1..], '\'') } else { 0 }
}

/// Returns the length up to and with the closing quote.
fn quoted(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices() {
        if c == quote && !escaped {
            return at + 1;
        }
        escaped = c == '\\' && !escaped;
    }
    rest.len()
}

fn raw(rest: &str) -> usize {
    let hashes = rest[1..].chars().take_while(|&c| c == '#').count();
    if !rest[1 + hashes..].starts_with('"') {
        return 0;
    }
    let close = format!("\"{}", "#".repeat(hashes));
    let body = 2 + hashes;
    rest[body..].find(&close).map_or(rest.len(), |end| body + end + close.len())
}

/// Returns whether a function begins on a line of code.
pub(crate) fn begins_function(line: &str) -> bool {
    if !line.contains("fn") {
        return false;
    }
    let words = line.split(|c: char| !(c.is_alphanumeric() || c == '_'));
    // `fn` and a name: not a type like `fn() -> u64`.
    let words: Vec<&str> = words.collect();
    words.windows(2).any(|pair| pair[0] == "fn" && !pair[1].is_empty())
}

#[test]
fn comments_and_literals_are_left_out() {
    let text = "let a = \"// {\"; // }\nlet b = '{'; /* {\n*/ let c = r#\"\"{\"#; fn f<'a>(x: &'a u8) {}\n";
    let code = code_of(text);
    assert_eq!(code.len(), 3);
    assert!(code[0].contains("let a =") && !code[0].contains(['{', '}']));
    assert!(!code[1].contains('{'));
    assert!(code[2].contains("let c =") && code[2].ends_with("fn f<'a>(x: &'a u8) {}"));
    assert_eq!(code[2].len(), text.lines().nth(2).unwrap().len());
    assert!(begins_function(&code[2]) && !begins_function("let f: fn() -> u8 = g;"));
}
