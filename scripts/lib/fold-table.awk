# Folds the first Markdown table of its input, whose sections begin with a row in bold. Only the rows with a finding remain, and one
# row counts the others, whose cells say only "ok", or "–" for a case that does not apply. If the table has a section "Total", its
# rows replace that count. Only the footnotes of failures remain.
BEGIN { FS = "|" }

function has_finding(    i, cell) {
  for (i = 3; i < NF; i++) {
    cell = $i
    gsub(/<sup>[0-9]+<\/sup>| /, "", cell)
    if (cell !~ /^(ok|–|ok\/–)$/) return 1
  }
  return 0
}

# renumber: returns a row whose footnotes are numbered in the order of their use
function renumber(row,    result, old) {
  gsub(/– <sup>[0-9]+<\/sup>/, "–", row)
  while (match(row, /<sup>[0-9]+/)) {
    old = substr(row, RSTART + 5, RLENGTH - 5)
    if (!(old in numbers)) numbers[old] = ++notes
    result = result substr(row, 1, RSTART + 4) numbers[old]
    row = substr(row, RSTART + RLENGTH)
  }
  return result row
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

/^\| \*\*/ { title = $2; width = NF; next }

title == "" { print; next }

title == " **Total** " { totals = totals $0 "\n"; next }

has_finding() { print renumber($0); next }

{ for (i = 3; i < NF; i++) if ($i ~ /ok/) passed[i]++ }

END {
  if (totals == "") {
    totals = "| All other cases |"
    for (i = 3; i < width; i++) totals = totals " " (passed[i] ? passed[i] " ok" : "–") " |"
    totals = totals "\n"
  }
  printf "%s", totals
  if (notes) print ""
  for (i = 1; i <= notes; i++) print i ". " texts[i]
  if (rest != "") print rest
}
