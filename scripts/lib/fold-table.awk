# Folds the first Markdown table of its input, whose sections begin with a row in bold. Only the rows with a finding remain, and one
# row counts the others, whose cells say only "ok", or "–" for a case that does not apply. If the table has a section "Total", its
# rows replace that count. Only the footnotes of failures remain, with the explanations of -v explanations=FILE (failure-notes.tsv) in
# place of the tests' messages. A failure that the file does not explain gets no footnote, and a warning.
BEGIN {
  FS = "|"
  while ((getline line < explanations) > 0) if (line !~ /^#/) known[++known_count] = line
}

function has_finding(    i, cell) {
  for (i = 3; i < NF; i++) {
    cell = $i
    gsub(/<sup>[0-9]+<\/sup>| /, "", cell)
    if (cell !~ /^(ok|–|ok\/–)$/) return 1
  }
  return 0
}

# footnote: returns the mark of the footnote that explains a failure; footnotes are numbered in the order of their use
function footnote(case_title, message,    i, fields) {
  for (i = 1; i <= known_count; i++) {
    split(known[i], fields, "\t")
    if (fields[1] != case_title || message !~ fields[2]) continue
    if (!(i in numbers)) { numbers[i] = ++notes; texts[notes] = fields[3] }
    return " <sup>" numbers[i] "</sup>"
  }
  print "warning: add an explanation to " explanations " for \"" case_title "\": " message > "/dev/stderr"
  return ""
}

# explain: returns a row whose footnotes are those of the explanations
function explain(row,    cells, result, old) {
  split(row, cells, / *\| */)
  gsub(/– <sup>[0-9]+<\/sup>/, "–", row)
  while (match(row, / <sup>[0-9]+<\/sup>/)) {
    old = substr(row, RSTART + length(" <sup>")) + 0
    result = result substr(row, 1, RSTART - 1) footnote(cells[2], messages[old])
    row = substr(row, RSTART + RLENGTH)
  }
  return result row
}

!/^\|/ { is_behind_table = 1 }

is_behind_table && /^[0-9]+\. / {
  messages[$0 + 0] = substr($0, index($0, " ") + 1)
  next
}

is_behind_table {
  if (NF || rest != "") rest = rest "\n" $0
  next
}

/^\| \*\*/ { title = $2; width = NF; next }

title == "" { print; next }

title == " **Total** " { totals = totals $0 "\n"; next }

has_finding() { findings[++finding_count] = $0; next }

{ for (i = 3; i < NF; i++) if ($i ~ /ok/) passed[i]++ }

END {
  for (i = 1; i <= finding_count; i++) print explain(findings[i])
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
