# Writes the bill of materials of one binary in the format CycloneDX, for scripts/sbom.
# The input is the output of `cargo tree --prefix depth --format '|{p}|{l}'`, and $lock is the text of Cargo.lock.
# $sha256 is the checksum of the binary, or empty if none was built.

def purl: "pkg:cargo/\(.name)@\(.version | @uri)";

# Crates of this repository have no checksum.
($lock | split("[[package]]") | map(
  capture("name = \"(?<name>.*)\"\nversion = \"(?<version>.*)\"\nsource = .*\nchecksum = \"(?<value>.*)\"") | {key: purl, value}
) | from_entries) as $checksums

| [
  inputs
  | capture("^(?<depth>[0-9]+)\\|(?<name>\\S+) v(?<version>[^ |]+).*\\|(?<license>.*?)( \\(\\*\\))?$") // error("unexpected line of cargo tree: \(.)")
  | .depth |= tonumber
] as $crates

# A crate is a dependency of the last line before it that is one level higher.
| (reduce $crates[] as $crate ({path: [], needs: {}};
  ($crate | purl) as $own
  | .path = .path[:$crate.depth] + [$own]
  | .needs[$own] += []
  | if $crate.depth > 0 then .needs[.path[-2]] += [$own] else . end
) | .needs) as $needs

| ($crates | map(
  {type: "library", "bom-ref": purl, name, version, purl: purl}
  # Old crates write MIT/Apache-2.0, which is no SPDX expression.
  + if .license != "" then {licenses: [{expression: (.license | gsub(" */ *"; " OR "))}]} else {} end
  + if $checksums[purl] then {hashes: [{alg: "SHA-256", content: $checksums[purl]}]} else {} end
)) as $components
| $components[0] as $program

# These two are linked beside the crates.
| [
  {type: "library", "bom-ref": "rust-std", name: "rust-std", version: $rust, licenses: [{expression: "MIT OR Apache-2.0"}]},
  {type: "library", "bom-ref": "glibc", name: "glibc", licenses: [{expression: "LGPL-2.1-or-later"}]}
  + if $glibc != "" then {version: $glibc} else {} end
] as $runtime

| {
  bomFormat: "CycloneDX",
  specVersion: "1.5",
  version: 1,
  metadata: {
    timestamp: $created,
    component: ($program + {
      type: "application",
      properties: [{name: "raftmq:target", value: $target}, {name: "raftmq:commit", value: $commit}]
    } + if $sha256 != "" then {hashes: [{alg: "SHA-256", content: $sha256}]} else {} end)
  },
  components: (($components[1:] | unique_by(.purl)) + $runtime),
  dependencies: ($needs | .[$program.purl] += ($runtime | map(.name)) | to_entries | map({ref: .key, dependsOn: (.value | unique)}))
}
