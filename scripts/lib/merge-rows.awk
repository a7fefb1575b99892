# Makes one short Markdown table from tables that have the same columns. Rows that differ only in the column -v over=NAME and in their
# figures become one row. A figure is "MEDIAN", "MEDIAN (WORST)" or "–", and a merged cell has the range of the medians and the worst
# value. If a table follows a heading, the line after that heading describes its fault, which becomes the first column. A column
# that has the same figure in all rows is named below the table instead.
BEGIN { FS = " *\\| *" }

function number(text) { return text == "no end" ? 1e300 : text + 0 }

function add(row, column, text,    part, worst) {
  if (text == "–") return
  worst = split(text, part, / \(|\)/) > 1 ? part[2] : part[1]
  if (!((row, column) in low)) low[row, column] = high[row, column] = most[row, column] = part[1]
  if (number(part[1]) < number(low[row, column])) low[row, column] = part[1]
  if (number(part[1]) > number(high[row, column])) high[row, column] = part[1]
  if (number(worst) > number(most[row, column])) most[row, column] = worst
}

function cell(row, column,    text) {
  if (!is_figure[column]) return labels[row, column]
  if (!((row, column) in low)) return "–"
  text = low[row, column]
  if (high[row, column] != text) text = text (high[row, column] == "no end" ? " to " : "–") high[row, column]
  return text (most[row, column] == high[row, column] ? "" : " (" most[row, column] ")")
}

function is_constant(column,    row) {
  for (row = 2; row <= rows; row++) if (cell(row, column) != cell(1, column)) return 0
  return is_figure[column] && rows > 1
}

/^#/ { getline fault; next }

!/^\|/ { is_in_body = 0; next }

/^\|-/ {
  for (i = 2; i < NF; i++) is_figure[i] = $i ~ /:$/
  is_in_body = 1
  next
}

!is_in_body {
  for (i = 2; i < NF; i++) names[i] = $i
  width = NF
  next
}

{
  key = fault
  for (i = 2; i < NF; i++) if (!is_figure[i] && names[i] != over) key = key SUBSEP $i
  if (!(key in row_of)) faults[row_of[key] = ++rows] = fault
  for (i = 2; i < NF; i++) {
    if (is_figure[i]) add(row_of[key], i, $i)
    else labels[row_of[key], i] = $i
  }
}

END {
  head = fault == "" ? "|" : "| fault |"
  rule = fault == "" ? "|" : "|---|"
  for (i = 2; i < width; i++) {
    if (names[i] == over) continue
    if (is_constant(i)) {
      constants = constants (constants == "" ? "" : ", ") "*" names[i] "* (" cell(1, i) ")"
      continue
    }
    shown[++count] = i
    head = head " " names[i] " |"
    rule = rule (is_figure[i] ? "--:|" : "---|")
  }
  print head "\n" rule
  for (row = 1; row <= rows; row++) {
    line = fault == "" ? "|" : faults[row] == faults[row - 1] ? "| |" : "| " faults[row] " |"
    for (i = 1; i <= count; i++) line = line " " cell(row, shown[i]) " |"
    print line
  }
  if (constants != "") print "\nThese figures are the same in all rows: " constants "."
}
