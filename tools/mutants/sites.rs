//! Where the source can be changed, and to what.

use std::collections::HashSet;
use std::ops::Range;

use proc_macro2::{LineColumn, Span};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr, ReturnType, Stmt, UnOp};

use crate::source::Source;

/// A change of the source.
#[derive(Clone, Debug)]
pub(crate) struct Mutant {
    /// The part of the file that is replaced, in bytes. If it is empty, something is inserted.
    pub(crate) at: Range<usize>,
    pub(crate) change: Change,
    pub(crate) line: usize,
    /// The function that it is in.
    pub(crate) function: String,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Another operator between the two operands.
    Operator { at: Range<usize>, to: &'static str },
    /// The expression has this value, without being evaluated.
    Value(&'static str),
    /// The operator before the operand is left out: the operand begins here.
    Unary { operand: usize },
    /// The statement is left out.
    Omit,
    /// The function returns this at once.
    Return(&'static str),
}

/// A mutant that was drawn.
pub(crate) struct Drawn {
    /// The index of its file.
    pub(crate) file: usize,
    pub(crate) mutant: Mutant,
    /// Says what it changes, without the line, which the next edit moves.
    pub(crate) name: String,
}

impl Mutant {
    /// Describes the change in one line.
    pub(crate) fn describe(&self, source: &Source) -> String {
        let old = one_line(&source.text[self.at.clone()]);
        match &self.change {
            Change::Operator { at, to } => {
                let text = &source.text;
                let (left, right) = (&text[self.at.start..at.start], &text[at.end..self.at.end]);
                format!("`{old}` -> `{}`", one_line(&format!("{left}{to}{right}")))
            }
            Change::Value(value) => format!("`{old}` -> `{value}`"),
            Change::Unary { operand } => {
                format!("`{old}` -> `{}`", one_line(&source.text[*operand..self.at.end]))
            }
            Change::Omit => format!("`{old}` left out"),
            Change::Return("") => "does nothing".into(),
            Change::Return(value) => format!("returns `{value}`"),
        }
    }
}

/// Joins the lines of an expression, without its comments.
fn one_line(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// Finds all mutants of a file.
pub(crate) fn mutants(source: &Source) -> Vec<Mutant> {
    let mut finder = Finder { source, functions: Vec::new(), found: Vec::new() };
    finder.visit_file(&source.syntax);
    finder.found
}

struct Finder<'a> {
    source: &'a Source,
    functions: Vec<String>,
    found: Vec<Mutant>,
}

impl Finder<'_> {
    fn add(&mut self, span: Span, change: Change) {
        let at = self.source.range(span);
        // Outside of functions are constants.
        let Some(function) = self.functions.last().cloned() else { return };
        self.found.push(Mutant { at, change, line: span.start().line, function });
    }

    fn function(
        &mut self,
        signature: &syn::Signature,
        block: &syn::Block,
        visit: impl FnOnce(&mut Self),
    ) {
        if signature.constness.is_some() && !self.source.is_free(&signature.ident.to_string()) {
            return;
        }
        self.functions.push(signature.ident.to_string());
        if block.stmts.len() + usize::from(returned(&signature.output).is_some()) > 0 {
            let start = self.source.offset(block.brace_token.span.open().end());
            for value in values(&signature.output) {
                let (at, line) = (start..start, signature.span().start().line);
                let function = signature.ident.to_string();
                self.found.push(Mutant { at, change: Change::Return(value), line, function });
            }
        }
        visit(self);
        self.functions.pop();
    }

    fn condition(&mut self, condition: &Expr, values: &[&'static str]) {
        match condition {
            Expr::Let(_) => {}
            Expr::Binary(chain) if has_let(condition) => {
                self.condition(&chain.left, values);
                self.condition(&chain.right, values);
            }
            _ => {
                for value in values {
                    self.add(condition.span(), Change::Value(value));
                }
            }
        }
    }
}

/// Returns whether a condition is a `let` or a let chain. A mutant that replaces one, or its `&&`, does not compile.
fn has_let(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(chain) => has_let(&chain.left) || has_let(&chain.right),
        _ => false,
    }
}

fn returned(output: &ReturnType) -> Option<String> {
    let ReturnType::Type(_, of) = output else { return None };
    let syn::Type::Path(path) = &**of else { return Some(String::new()) };
    path.path.segments.last().map(|last| last.ident.to_string())
}

/// Returns what a function may return instead, where that is known to have the right type.
fn values(output: &ReturnType) -> &'static [&'static str] {
    match returned(output).as_deref() {
        None => &[""],
        Some("bool") => &["true", "false"],
        Some("Option") => &["None"],
        Some("u64" | "u32" | "usize") => &["0", "1"],
        Some(_) => &[],
    }
}

/// Returns the operator that stands in for another one.
fn other(operator: &BinOp) -> Option<&'static str> {
    Some(match operator {
        BinOp::Lt(_) => "<=",
        BinOp::Le(_) => "<",
        BinOp::Gt(_) => ">=",
        BinOp::Ge(_) => ">",
        BinOp::Eq(_) => "!=",
        BinOp::Ne(_) => "==",
        BinOp::And(_) => "||",
        BinOp::Or(_) => "&&",
        BinOp::Add(_) => "-",
        BinOp::Sub(_) | BinOp::Mul(_) => "+",
        BinOp::Div(_) | BinOp::Rem(_) => "*",
        BinOp::BitAnd(_) => "|",
        BinOp::BitOr(_) | BinOp::BitXor(_) => "&",
        BinOp::Shl(_) => ">>",
        BinOp::Shr(_) => "<<",
        BinOp::AddAssign(_) => "-=",
        BinOp::SubAssign(_) => "+=",
        BinOp::BitOrAssign(_) => "&=",
        BinOp::BitAndAssign(_) => "|=",
        _ => return None,
    })
}

/// Returns whether an item is compiled only for tests or for models.
fn is_for_tests(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let tokens = match &attribute.meta {
            syn::Meta::List(list) if list.path.is_ident("cfg") => list.tokens.to_string(),
            _ => return false,
        };
        let is_negated = tokens.starts_with("not");
        !is_negated && (tokens.contains("test") || tokens.contains("leasehold_"))
    })
}

/// Returns whether a call does nothing in the finished program: it is a hint for the optimiser, or for models.
fn is_hint(call: &syn::ExprCall) -> bool {
    let Expr::Path(function) = &*call.func else { return false };
    let name = function.path.segments.last().map(|last| last.ident.to_string());
    matches!(name.as_deref(), Some("cold_path" | "seq_cst"))
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_for_tests(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        if !is_for_tests(&item.attrs) {
            self.function(&item.sig, &item.block, |this| visit::visit_block(this, &item.block));
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        if !is_for_tests(&item.attrs) {
            self.function(&item.sig, &item.block, |this| visit::visit_block(this, &item.block));
        }
    }

    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}

    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}

    fn visit_type(&mut self, _: &'ast syn::Type) {}

    fn visit_expr_binary(&mut self, expr: &'ast syn::ExprBinary) {
        if let Some(to) = other(&expr.op)
            && !has_let(&expr.left)
            && !has_let(&expr.right)
        {
            let at = self.source.range(expr.op.span());
            self.add(expr.span(), Change::Operator { at, to });
        }
        visit::visit_expr_binary(self, expr);
    }

    fn visit_expr_unary(&mut self, expr: &'ast syn::ExprUnary) {
        if matches!(expr.op, UnOp::Not(_)) {
            let operand = self.source.offset(expr.expr.span().start());
            self.add(expr.span(), Change::Unary { operand });
        }
        visit::visit_expr_unary(self, expr);
    }

    fn visit_expr_if(&mut self, expr: &'ast syn::ExprIf) {
        self.condition(&expr.cond, &["true", "false"]);
        visit::visit_expr_if(self, expr);
    }

    fn visit_expr_while(&mut self, expr: &'ast syn::ExprWhile) {
        self.condition(&expr.cond, &["false"]);
        visit::visit_expr_while(self, expr);
    }

    fn visit_stmt(&mut self, stmt: &'ast Stmt) {
        if let Stmt::Expr(expr, Some(_)) = stmt {
            let is_step = match expr {
                Expr::Call(call) => !is_hint(call),
                Expr::MethodCall(_) | Expr::Assign(_) => true,
                _ => false,
            };
            if is_step {
                self.add(stmt.span(), Change::Omit);
            }
        }
        visit::visit_stmt(self, stmt);
    }
}

/// Collects the names of functions that are called where the compiler needs a constant, so that they must stay `const`.
pub(crate) fn names_in_constants(syntax: &syn::File, is_core: bool) -> Constants {
    let mut constants = Constants { is_core, depth: 0, names: HashSet::new(), bodies: Vec::new() };
    constants.visit_file(syntax);
    constants
}

pub(crate) struct Constants {
    is_core: bool,
    /// Above 0 within a constant.
    depth: usize,
    pub(crate) names: HashSet<String>,
    /// The `const` functions, each with the names that it uses.
    pub(crate) bodies: Vec<(String, HashSet<String>)>,
}

impl Constants {
    fn within(&mut self, visit: impl FnOnce(&mut Self)) {
        self.depth += 1;
        visit(self);
        self.depth -= 1;
    }

    fn function(&mut self, signature: &syn::Signature, visit: impl FnOnce(&mut Self)) {
        if signature.constness.is_none() {
            return visit(self);
        }
        let before = std::mem::take(&mut self.names);
        self.within(visit);
        let used = std::mem::replace(&mut self.names, before);
        if self.is_core {
            self.bodies.push((signature.ident.to_string(), used));
        } else {
            self.names.extend(used);
        }
    }
}

impl<'ast> Visit<'ast> for Constants {
    fn visit_item_const(&mut self, item: &'ast syn::ItemConst) {
        self.within(|this| visit::visit_item_const(this, item));
    }

    fn visit_impl_item_const(&mut self, item: &'ast syn::ImplItemConst) {
        self.within(|this| visit::visit_impl_item_const(this, item));
    }

    fn visit_item_static(&mut self, item: &'ast syn::ItemStatic) {
        self.within(|this| visit::visit_item_static(this, item));
    }

    fn visit_expr_const(&mut self, expr: &'ast syn::ExprConst) {
        self.within(|this| visit::visit_expr_const(this, expr));
    }

    fn visit_type_array(&mut self, array: &'ast syn::TypeArray) {
        self.within(|this| visit::visit_type_array(this, array));
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.function(&item.sig, |this| visit::visit_item_fn(this, item));
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.function(&item.sig, |this| visit::visit_impl_item_fn(this, item));
    }

    fn visit_ident(&mut self, name: &'ast proc_macro2::Ident) {
        if self.depth > 0 {
            self.names.insert(name.to_string());
        }
    }

    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        // A macro may make anything, constants among it: all of its names count.
        for word in item.tokens.to_string().split(|c: char| !c.is_alphanumeric() && c != '_') {
            if self.depth > 0 || item.path.is_ident("locals") {
                self.names.insert(word.to_string());
            }
        }
    }
}

/// Returns the first position of a line and column in bytes.
pub(crate) fn offset(lines: &[usize], text: &str, at: LineColumn) -> usize {
    let start = lines[at.line - 1];
    start + text[start..].chars().take(at.column).map(char::len_utf8).sum::<usize>()
}
