//! Checks the project's Rust code, except tests, for three patterns that are hard to read:
//!
//! - One statement sets several unrelated values: `let (a, b) = (x, y);` or `(a, b) = (x, y);`.
//! - An iterator method stands in for an `if`: `filter(|_| condition)`, or `extend(condition.then(…))`.
//! - A call passes a literal `true` or `false` to one of the project's own functions, which should take an enum.

use std::collections::BTreeSet;

use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ExprCall, ExprMethodCall, FnArg, Lit, Local, Pat, Signature, Token, Type};

use crate::Violation;

type Arguments = Punctuated<Expr, Token![,]>;

/// The `bool` parameters of the project's own functions.
///
/// The check sees only syntax, not types, so it cannot know for certain which function is called. It assumes that a
/// call refers to one of these functions if the name and the number of arguments match.
#[derive(Default)]
pub(crate) struct BoolParameters(BTreeSet<Parameter>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Parameter {
    function: String,
    /// The parameter's index in the function's parameter list, starting at 0. `self` is not counted.
    position: usize,
    /// How many parameters the function has, without `self`.
    count: usize,
}

impl BoolParameters {
    /// Adds the `bool` parameters of the functions that `file` declares.
    pub(crate) fn add_file(&mut self, file: &syn::File) {
        self.visit_file(file);
    }
}

impl Visit<'_> for BoolParameters {
    fn visit_item(&mut self, item: &syn::Item) {
        if !is_test_item(item) {
            visit::visit_item(self, item);
        }
    }

    fn visit_signature(&mut self, signature: &Signature) {
        let mut types = Vec::new();
        for input in &signature.inputs {
            if let FnArg::Typed(parameter) = input {
                types.push(&*parameter.ty);
            }
        }
        for (position, parameter_type) in types.iter().enumerate() {
            if matches!(parameter_type, Type::Path(name) if name.path.is_ident("bool")) {
                self.0.insert(Parameter { function: signature.ident.to_string(), position, count: types.len() });
            }
        }
    }
}

/// Checks the statements of `file`, except in items with `#[cfg(test)]`.
pub(crate) fn check(file: &syn::File, bool_parameters: &BoolParameters) -> Vec<Violation> {
    let mut checker = Checker { bool_parameters, violations: Vec::new() };
    checker.visit_file(file);
    checker.violations
}

struct Checker<'a> {
    bool_parameters: &'a BoolParameters,
    violations: Vec<Violation>,
}

impl Checker<'_> {
    fn report(&mut self, place: &impl Spanned, advice: impl Into<String>) {
        self.violations.push(Violation::new(place.span().start().line, advice));
    }

    fn check_bool_arguments(&mut self, function: &syn::Ident, arguments: &Arguments) {
        for (position, argument) in arguments.iter().enumerate() {
            let is_bool_literal = matches!(argument, Expr::Lit(literal) if matches!(literal.lit, Lit::Bool(_)));
            let parameter = Parameter { function: function.to_string(), position, count: arguments.len() };
            if is_bool_literal && self.bool_parameters.0.contains(&parameter) {
                self.report(argument, format!("replace the bool parameter of `{function}` by an enum"));
            }
        }
    }
}

impl Visit<'_> for Checker<'_> {
    fn visit_item(&mut self, item: &syn::Item) {
        if !is_test_item(item) {
            visit::visit_item(self, item);
        }
    }

    fn visit_local(&mut self, local: &Local) {
        if binds_separate_values(local) {
            self.report(&local.let_token, "write one `let` for each value");
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &syn::ExprAssign) {
        if matches!((&*assignment.left, &*assignment.right), (Expr::Tuple(_), Expr::Tuple(_))) {
            self.report(&assignment.eq_token, "write one assignment for each value");
        }
        visit::visit_expr_assign(self, assignment);
    }

    fn visit_expr_call(&mut self, call: &ExprCall) {
        if let Expr::Path(function) = &*call.func
            && let Some(name) = function.path.segments.last()
        {
            self.check_bool_arguments(&name.ident, &call.args);
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        if hides_condition(call) {
            self.report(&call.method, format!("write the condition in `{}` as an `if`", call.method));
        }
        self.check_bool_arguments(&call.method, &call.args);
        visit::visit_expr_method_call(self, call);
    }

    /// Looks into macros whose input is a list of expressions, such as `vec!` and `format!`.
    fn visit_macro(&mut self, call: &syn::Macro) {
        if let Ok(arguments) = call.parse_body_with(Arguments::parse_terminated) {
            for argument in &arguments {
                self.visit_expr(argument);
            }
        }
    }
}

/// Whether a `let` builds a tuple or an array only to take it apart: `let (a, b) = (x, y);`.
///
/// A `let … else` does not count. It needs the tuple to test several values at once, as in
/// `let (Some(a), Some(b)) = (x, y) else { return };`.
fn binds_separate_values(local: &Local) -> bool {
    let Some(init) = &local.init else { return false };
    let pattern = match &local.pat {
        Pat::Type(typed) => &*typed.pat,
        pattern => pattern,
    };
    let is_taken_apart =
        matches!((pattern, &*init.expr), (Pat::Tuple(_), Expr::Tuple(_)) | (Pat::Slice(_), Expr::Array(_)));
    is_taken_apart && init.diverge.is_none()
}

/// Whether a call is `filter(|_| condition)`, or `extend` or `chain` with `condition.then(…)`.
fn hides_condition(call: &ExprMethodCall) -> bool {
    match (call.method.to_string().as_str(), call.args.first()) {
        ("filter", Some(Expr::Closure(closure))) => matches!(closure.inputs.first(), Some(Pat::Wild(_))),
        ("extend" | "chain", Some(argument)) => has_then_call(argument),
        _ => false,
    }
}

/// Whether a chain of method calls contains `then` or `then_some`.
fn has_then_call(expression: &Expr) -> bool {
    match expression {
        Expr::MethodCall(call) => call.method == "then" || call.method == "then_some" || has_then_call(&call.receiver),
        Expr::Try(fallible) => has_then_call(&fallible.expr),
        _ => false,
    }
}

fn is_test_item(item: &syn::Item) -> bool {
    let attributes = match item {
        syn::Item::Fn(function) => &function.attrs,
        syn::Item::Impl(block) => &block.attrs,
        syn::Item::Mod(module) => &module.attrs,
        _ => return false,
    };
    attributes.iter().any(is_cfg_test)
}

fn is_cfg_test(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg") && attribute.parse_args::<syn::Ident>().is_ok_and(|name| name == "test")
}
