# Prints the Markdown tables of scripts/compat/consumers. The input is the results (files named BROKER-CLIENT.tsv) and then the
# list of cases. -v java=VERSION names the Java broker, and -v clients="A B ..." the clients in their order. A cell contains the
# result with both brokers, or "RaftMQ / RocketMQ" if they differ.
BEGIN {
  clients_count = split(clients, client_of, " ")
  names["go"] = "Go 2.1.2"; names["python"] = "C++ 1.x<br>(Python 0.4.4)"
  names["node"] = "Node.js<br>(ali-ons 3.12.0)"; names["spring"] = "Spring 2.3.5<br>(Java 5.3.2)"
  names["erlang"] = "Erlang<br>(EMQX)"; limits["erlang"] = "the Erlang client only sends"
  brokers["raftmq"] = "RaftMQ"; brokers["java"] = "RocketMQ " java
  head = "| |"; rule = "|---|"
  for (i = 1; i <= clients_count; i++) {
    if (!(client_of[i] in names)) names[client_of[i]] = "Java " client_of[i]
    head = head " " names[client_of[i]] " |"
    rule = rule ":-:|"
  }
}

# has: returns true if a list of clients in the cases contains a client
function has(list, client) {
  list = "," list ","
  if (client ~ /^[0-9]/) return index(list, ",java,") || (client !~ /^[0-4]\./ && index(list, ",java5,"))
  return index(list, "," client ",")
}

FILENAME !~ /points\.tsv$/ {
  column = FILENAME
  sub(/.*\//, "", column); sub(/\.tsv$/, "", column)
  status[column, $1] = $2
  detail[column, $1] = $4
  next
}

/^## / {
  if (!begun) print head "\n" rule
  begun = 1
  print heading(substr($0, 4))
  next
}

/^#/ || !NF { next }

{
  row = "| " $5 " |"
  for (i = 1; i <= clients_count; i++) {
    ours = cell("raftmq", client_of[i])
    theirs = cell("java", client_of[i])
    row = row " " (ours == theirs ? ours : ours " / " theirs) " |"
  }
  print row
}

# cell: returns the result of the current case
function cell(broker, client,    column, s) {
  column = broker "-" client
  if (!has($2, client) || !index("," $3 ",", "," broker ",")) {
    return "–" note((client in limits) && $1 !~ /^send|\/sends$/ ? limits[client] : $6)
  }
  total[column]++
  s = status[column, $1]
  if (s == "failed") return "**failed**" note(detail[column, $1])
  if (s != "ok") return "not run"
  ok[column]++
  if ($4 == "yes") {
    if (!($5 in is_measured)) { is_measured[$5] = 1; measured[++measures] = $5 }
    figures[$5, broker, client] = detail[column, $1]
  }
  return "ok"
}

# note: returns the mark of a footnote; equal texts share one
function note(text) {
  if (text == "") return ""
  if (!(text in numbers)) { numbers[text] = ++notes; texts[notes] = text }
  return " <sup>" numbers[text] "</sup>"
}

# heading: returns a row that contains only a title
function heading(title,    row, i) {
  row = "| **" title "** |"
  for (i = 1; i <= clients_count; i++) row = row " |"
  return row
}

END {
  print heading("Total")
  count("raftmq")
  count("java")
  if (notes) print ""
  for (i = 1; i <= notes; i++) print i ". " texts[i]
  if (!measures) exit
  print "\n### Measured"
  sub(/^\| \|/, "| | broker |", head)
  sub(/^\|---\|/, "|---|---|", rule)
  gsub(/:-:/, "---", rule)
  print head "\n" rule
  for (i = 1; i <= measures; i++) {
    measure(measured[i], "raftmq")
    measure(measured[i], "java")
  }
}

# measure: prints the row of a case's measured values with one broker, if there are any
function measure(title, broker,    i, row, some) {
  row = "| " title " | " brokers[broker] " |"
  for (i = 1; i <= clients_count; i++) {
    some = some figures[title, broker, client_of[i]]
    row = row " " figures[title, broker, client_of[i]] " |"
  }
  if (some != "") print row
}

# count: prints the row with the number of successful cases
function count(broker,    i, column, row) {
  row = "| ok with " brokers[broker] " |"
  for (i = 1; i <= clients_count; i++) {
    column = broker "-" client_of[i]
    row = row " " (ok[column] + 0) " / " (total[column] + 0) " |"
  }
  print row
}
