# Folds the first Markdown table of its input, whose sections begin with a row in bold. Rows without a finding
# become counts in that row. Their cells say only "ok", "same", or "–" for a case that does not apply.
# Footnotes that no remaining row uses are left out.
BEGIN { FS = "|" }

function has_finding(    i, cell) {
  for (i = 3; i < NF; i++) {
    cell = $i
    gsub(/<sup>[0-9]+<\/sup>| /, "", cell)
    if (cell !~ /^(ok|same|–|ok\/–)$/) return 1
  }
  return 0
}

# renumber: returns a row whose footnotes are numbered in the order of their use
function renumber(row,    result, old) {
  while (match(row, /<sup>[0-9]+/)) {
    old = substr(row, RSTART + 5, RLENGTH - 5)
    if (!(old in numbers)) numbers[old] = ++notes
    result = result substr(row, 1, RSTART + 4) numbers[old]
    row = substr(row, RSTART + RLENGTH)
  }
  return result row
}

function print_section(    i) {
  if (title == "") return
  printf "|%s|", title
  for (i = 3; i < width; i++) printf "%s |", passed[i] ? " " passed[i] " " word : folded ? " –" : ""
  printf "\n%s", findings
  title = findings = ""
  folded = 0
  split("", passed)
}

!/^\|/ { is_behind_table = 1 }

is_behind_table && /^[0-9]+\. / {
  if (($0 + 0) in numbers) texts[numbers[$0 + 0]] = substr($0, index($0, " ") + 1)
  next
}

is_behind_table {
  if (NF || rest != "") rest = rest "\n" $0
  next
}

/^\| \*\*/ { print_section(); title = $2; width = NF; next }

title == "" { print; next }

has_finding() { findings = findings renumber($0) "\n"; next }

{
  folded++
  for (i = 3; i < NF; i++) {
    if (match($i, /ok|same/)) { passed[i]++; word = substr($i, RSTART, RLENGTH) }
  }
}

END {
  print_section()
  if (notes) print ""
  for (i = 1; i <= notes; i++) print i ". " texts[i]
  if (rest != "") print rest
}
