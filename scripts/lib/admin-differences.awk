# Prints the short form of the table of admin-table.awk, for docs/reports/mqadmin.md: the number of calls with the same output, and
# one row for each difference, with the names of its commands.
BEGIN { FS = " *\\| *" }

NR == 1 { for (i = 3; i < NF; i++) version_of[i] = $i; width = NF }

!/^\| `/ { next }

# add: notes a difference of a command, in one version or, if that is empty, in all versions
function add(difference, command, version) {
  if (difference ~ /^Refused, because/) difference = "Refused, because the command controls a part of RocketMQ that RaftMQ does not have."
  if (!(difference in commands)) differences[++count] = difference
  if (!((difference, command) in only)) commands[difference] = commands[difference] " " command
  else if (only[difference, command] != version) version = ""
  only[difference, command] = version
}

function names(difference,    list, i, total, version, text) {
  total = split(commands[difference], list, " ")
  for (i = 1; i <= total; i++) {
    version = only[difference, list[i]]
    text = text (i > 1 ? ", `" : "`") list[i] "`" (version == "" ? "" : " (" version ")")
  }
  return text
}

{
  split($2, words, /[` ]/)
  is_alike = 1
  for (i = 3; i < NF; i++) for (j = 3; j < i; j++) if ($i != $j && $i != "–" && $j != "–") is_alike = 0
  for (i = 3; i < NF; i++) {
    if ($i == "–") continue
    calls[i]++
    if ($i == "same") same[i]++
    else add($i, words[2], is_alike ? "" : version_of[i])
  }
}

END {
  for (i = 3; i < width; i++) printf "With version %s, %d of %d calls print the same output.\n", version_of[i], same[i], calls[i]
  print "\n| command | how RaftMQ's output differs |\n|---|---|"
  for (i = 1; i <= count; i++) print "| " names(differences[i]) " | " differences[i] " |"
}
