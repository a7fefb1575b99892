# Prints the full table of scripts/compat/admin from the list of commands and a file of verdicts for each version (name|same or the reason
# for the difference), in the order of -v versions="A B".
BEGIN { count = split(versions, version_of, " ") }

FNR == 1 { file++ }

file == 1 {
  # The comment at the start of the list describes the file itself.
  if (!begun) { begun = !NF; next }
  if ($0 ~ /^# [A-Z]/) headings[++rows] = substr($0, 3)
  if ($0 ~ /^#/ || !NF) next
  gsub(/ /, "", $1)
  command = $3
  gsub(/^ +| +$/, "", command)
  names[++rows] = $1
  text[$1] = command
  next
}

{ verdict[file - 1, $1] = $2 }

END {
  printf "| command |"
  for (i = 1; i <= count; i++) printf " %s |", version_of[i]
  printf "\n|---|"
  for (i = 1; i <= count; i++) printf "---|"
  print ""
  for (row = 1; row <= rows; row++) {
    if (row in headings) { printf "| **%s** |", headings[row]; for (i = 1; i <= count; i++) printf " |"; print ""; continue }
    printf "| `%s` |", text[names[row]]
    for (i = 1; i <= count; i++) {
      found = verdict[i, names[row]]
      printf " %s |", found == "" ? "–" : found
    }
    print ""
  }
}
