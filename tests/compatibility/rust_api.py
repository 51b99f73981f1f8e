"""Compares directories of rustdoc JSON: those of the releases, oldest first, and then the current one.

Reports what a release offers and the current API does not, and types added since the last release that could never gain
a variant or a field. `#[doc(hidden)]` items are exempt, and so is what only a hidden module leads to.

Each API becomes a set of one-line facts, such as a function's signature or the complete list of an enum's variants.
Unlike cargo-semver-checks, this compares types and follows re-exports between the crates. It is stricter than the
compiler: a signature must stay the same, even if a more general one would accept every existing caller.
"""

import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Node = dict[str, Any]

# Auto and marker traits that stable Rust cannot name.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


def tagged(value: Node | str) -> tuple[str, Any]:
    """Splits a serialized Rust enum into its variant and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def bracketed(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


def is_hidden(item: Node) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


class Crate:
    """The rustdoc JSON of one crate. `workspace` maps the name of each crate to its `Crate`."""

    def __init__(self, file: Path, workspace: dict[str, "Crate"]) -> None:
        document = json.loads(file.read_text())
        self.workspace = workspace
        self.items: dict[int, Node] = {int(key): item for key, item in document["index"].items()}
        self.paths: dict[int, Node] = {int(key): path for key, path in document["paths"].items()}
        self.ids = {(path["kind"], *path["path"]): key for key, path in self.paths.items()}
        self.root = self.items[document["root"]]
        # The public path that stands for each type and trait in signatures, by the path of its definition.
        self.public_names: dict[tuple[str, ...], str] = {}

    def visible(self, ids: Iterable[int | None]) -> list[Node]:
        """Returns the items with these ids, except the private and the hidden ones."""
        items = [self.items[key] for key in ids if key is not None and key in self.items]
        return [item for item in items if not is_hidden(item)]

    def path(self, path: Node) -> str:
        """Renders a named type or trait. The workspace's own go by a public path, so that they can be moved and renamed."""
        segments = self.paths[path["id"]]["path"] if path["id"] in self.paths else path["path"].split("::")[-1:]
        name = self.public_names.get(tuple(segments), "::".join(segments))
        return name + self.arguments(path["args"])

    def arguments(self, arguments: Node | None) -> str:
        match tagged(arguments or "none"):
            case "angle_bracketed", content:
                bindings = [f"{c['name']} = {self.binding(c['binding'])}" for c in content["constraints"]]
                return bracketed([*map(self.term, content["args"]), *bindings])
            case "parenthesized", content:
                return f"({', '.join(map(self.type, content['inputs']))}) -> {self.type(content['output'])}"
        return ""

    def binding(self, binding: Node) -> str:
        kind, content = tagged(binding)
        return self.term(content) if kind == "equality" else self.bounds(content)

    def term(self, term: Node) -> str:
        match tagged(term):
            case "type", content:
                return self.type(content)
            case "const" | "constant", content:
                return content["expr"]
            case _, content:
                return str(content)

    def bounds(self, bounds: list[Node]) -> str:
        def render(kind: str, content: Any) -> str:
            if kind == "trait_bound":
                return ("?" if content["modifier"] == "maybe" else "") + self.path(content["trait"])
            return content if kind == "outlives" else f"use{bracketed(tagged(name)[1] for name in content)}"

        return " + ".join(sorted(render(*tagged(bound)) for bound in bounds))

    def type(self, node: Node | None) -> str:
        match tagged(node or {"tuple": []}):
            case "resolved_path", content:
                return self.path(content)
            case "generic" | "primitive", name:
                return name
            case "tuple", parts:
                return f"({', '.join(map(self.type, parts))})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", content:
                return f"[{self.type(content['type'])}; {content['len']}]"
            case "borrowed_ref", content:
                words = [content["lifetime"], "mut" if content["is_mutable"] else None, self.type(content["type"])]
                return "&" + " ".join(filter(None, words))
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}"
            case "dyn_trait", content:
                traits = [self.path(bound["trait"]) for bound in content["traits"]]
                return "dyn " + " + ".join(filter(None, [*traits, content["lifetime"]]))
            case "function_pointer", content:
                return f"fn{self.signature(content['sig'])}"
            case "qualified_path", content:
                return f"{self.type(content['self_type'])}::{content['name']}"
        raise ValueError(f"unsupported type in rustdoc JSON: {node}; add it to Crate.type")

    def signature(self, signature: Node) -> str:
        inputs = ", ".join(self.type(node) for _, node in signature["inputs"])
        return f"({inputs}) -> {self.type(signature['output'])}"

    def generics(self, generics: Node) -> str:
        parts = []
        for parameter in generics["params"]:
            kind, content = tagged(parameter["kind"])
            if not content.get("is_synthetic"):
                bounds = self.bounds(content["bounds"]) if kind == "type" else ""
                parts.append(parameter["name"] + (f": {bounds}" if bounds else ""))
        for kind, content in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                parts.append(f"{self.type(content['type'])}: {self.bounds(content['bounds'])}")
        return bracketed(parts)

    def facts(self, item: Node, name: str) -> Iterator[str]:
        """Yields what a program may assume about `item`, which is reachable as `name`."""
        kind, content = tagged(item["inner"])
        match kind:
            case "module":
                yield f"mod {name}"
                for crate, child, path in self.children(content, name):
                    yield from crate.facts(child, path)
            case "use":
                yield f"use {'::'.join(self.paths[content['id']]['path'])} as {name}"
            case "function":
                prefix = "async " if content["header"]["is_async"] else ""
                yield f"{prefix}fn {name}{self.generics(content['generics'])}{self.signature(content['sig'])}"
                if content["header"]["is_const"]:
                    yield f"const fn {name}"
            case "constant" | "assoc_const" | "static":
                yield f"const {name}: {self.type(content['type'])}"
            case "type_alias" | "assoc_type":
                yield f"type {name}{self.generics(content['generics'])} = {self.type(content['type'])}"
            case "struct" | "enum" | "trait":
                yield f"{kind} {name}{self.generics(content['generics'])}"
                for parameter in content["generics"]["params"]:
                    if default := parameter["kind"].get("type", {}).get("default"):
                        yield f"default {name}<{parameter['name']} = {self.type(default)}>"
                yield from {"struct": self.fields, "enum": self.variants, "trait": self.trait}[kind](item, name)
                for key in content.get("impls", []):
                    impl = self.items[key]["inner"]["impl"]
                    if not self.is_for_other_public_type(impl, item):
                        yield from self.impl(impl, name)
            case _:
                yield f"{kind} {name}"

    def children(self, module: Node, name: str) -> Iterator[tuple["Crate", Node, str]]:
        """Yields the items of a module with their crates and paths, following re-exports within the workspace."""
        for item in self.visible(module["items"]):
            if (use := item["inner"].get("use")) is None:
                yield self, item, f"{name}::{item['name']}"
                continue
            crate, target = self, self.items.get(use["id"])
            if target is None:
                path = self.paths[use["id"]]
                if (crate := self.workspace.get(path["path"][0])) is None:
                    yield self, item, f"{name}::{use['name']}"
                    continue
                target = crate.items[crate.ids[path["kind"], *path["path"]]]
            if use["is_glob"]:
                yield from crate.children(target["inner"]["module"], name)
            else:
                yield crate, target, f"{name}::{use['name']}"

    def definitions(self, module: Node, name: str) -> Iterator[tuple[str, tuple[str, ...]]]:
        """Yields each public path below a module with the path of its definition."""
        for crate, item, path in self.children(module["inner"]["module"], name):
            if "module" in item["inner"]:
                yield from crate.definitions(item, path)
            elif item["id"] in crate.paths:
                yield path, tuple(crate.paths[item["id"]]["path"])

    def fields(self, item: Node, name: str) -> Iterator[str]:
        """Describes a struct or a variant. If a program can build it with a literal, it cannot gain a field."""
        shape, content = tagged(tagged(item["inner"])[1]["kind"])
        ids = content["fields"] if isinstance(content, dict) else content or []
        fields = self.visible(ids)
        for field in fields:
            yield f"field {name}.{field['name']}: {self.type(field['inner']['struct_field'])}"
        is_private = len(fields) < len(ids) or (isinstance(content, dict) and content["has_stripped_fields"])
        if not is_private and "non_exhaustive" not in item["attrs"]:
            yield f"literal {name} ({shape}) {{{', '.join(sorted(field['name'] for field in fields))}}}"

    def variants(self, item: Node, name: str) -> Iterator[str]:
        enum = item["inner"]["enum"]
        variants = self.visible(enum["variants"])
        for variant in variants:
            yield f"variant {name}::{variant['name']}"
            yield from self.fields(variant, f"{name}::{variant['name']}")
        is_partial = enum["has_stripped_variants"] or len(variants) < len(enum["variants"])
        if not is_partial and "non_exhaustive" not in item["attrs"]:
            yield f"exhaustive {name} {{{', '.join(sorted(variant['name'] for variant in variants))}}}"

    def trait(self, item: Node, name: str) -> Iterator[str]:
        trait, required = item["inner"]["trait"], []
        for member in self.visible(trait["items"]):
            yield from self.facts(member, f"{name}::{member['name']}")
            content = tagged(member["inner"])[1]
            if not content.get("has_body", content.get("value", content.get("type"))):
                required.append(member["name"])
        yield f"required {name}: {self.bounds(trait['bounds'])} {{{', '.join(sorted(required))}}}"
        if trait["is_dyn_compatible"]:
            yield f"dyn {name}"
        for impl in trait["implementations"]:
            yield from self.impl(self.items[impl]["inner"]["impl"], name)

    def is_for_other_public_type(self, impl: Node, item: Node) -> bool:
        """rustdoc lists `impl From<A> for B` under B, and also under A if both are in one crate. B's facts cover it."""
        kind, target = tagged(impl["for"])
        if kind != "resolved_path" or target["id"] == item["id"] or target["id"] not in self.paths:
            return False
        return tuple(self.paths[target["id"]]["path"]) in self.public_names

    def impl(self, impl: Node, name: str) -> Iterator[str]:
        members = self.visible(impl["items"])
        if impl["trait"] is None:
            for member in members:
                yield from self.facts(member, f"{name}::{member['name']}")
        elif not (impl["is_negative"] or impl["blanket_impl"]):
            trait = self.path(impl["trait"])
            if trait.rpartition("::")[2] not in UNSTABLE_TRAITS:
                header = f"{name}: {trait} for {self.type(impl['for'])}"
                yield f"impl {header}"
                for member in (member for member in members if "assoc_type" in member["inner"]):
                    yield from self.facts(member, f"{header}, {member['name']}")


class Api:
    """The public API of a workspace."""

    def __init__(self, directory: Path) -> None:
        self.crates: dict[str, Crate] = {}
        for file in directory.glob("*.json"):
            self.crates[file.stem] = Crate(file, self.crates)
        if not self.crates:
            sys.exit(f"rust_api.py: {directory} contains no rustdoc JSON")
        self.definitions = dict(item for name, c in self.crates.items() for item in c.definitions(c.root, name))

    def facts(self, common_paths: set[str]) -> set[str]:
        """Returns all facts, naming each type by the first of its paths that both APIs have."""
        names = {self.definitions[path]: path for path in sorted(common_paths, reverse=True)}
        for crate in self.crates.values():
            crate.public_names = names
        return {fact for name, crate in self.crates.items() for fact in crate.facts(crate.root, name)}

    def frozen_types(self) -> set[str]:
        """Returns the paths of the exhaustive enums, and of the structs that a program can build with a literal."""
        facts = (fact.split() for fact in self.facts(set()))
        return {path for kind, path, *_ in facts if kind in ("exhaustive", "literal") and path in self.definitions}


def keeps_release(release: str, old: Api, new: Api) -> bool:
    common_paths = old.definitions.keys() & new.definitions.keys()
    before, after = old.facts(common_paths), new.facts(common_paths)
    broken = sorted(before - after)
    for fact in broken:
        print(f"no longer holds: {fact}")
    print(f"Rust API of {release}: {len(broken)} of {len(before)} facts no longer hold; {len(after - before)} are new")
    return not broken


def new_types_can_grow(old: Api, new: Api) -> bool:
    # Compared by definition, because another path to a released type is not a new type.
    released = {new.definitions.get(path) for path in old.frozen_types()}
    frozen = {new.definitions[path] for path in new.frozen_types()} - released
    for definition in sorted(frozen):
        print(f"cannot grow after a release: {'::'.join(definition)}; mark it #[non_exhaustive] or make it private")
    return not frozen


def main(*directories: str) -> int:
    *baselines, current = map(Path, directories)
    new = Api(current)
    results = [keeps_release(baseline.name[:8], Api(baseline), new) for baseline in baselines]
    results.append(new_types_can_grow(Api(baselines[-1]), new))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
