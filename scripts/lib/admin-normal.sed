# Removes the parts of mqadmin's output that always differ between two brokers: see scripts/compat/admin.
# stack traces, and log lines of libraries
/^[[:space:]]*at /d
/\|-(INFO|WARN)/d
/^[[:space:]]*\.\.\. [0-9]+ more/d
# links to help pages, which differ between the two versions of the client
/^(See|For more information).*(FAQ|faq)/d
# the producer group of a message trace, which a client with two traces reports only after a later heartbeat
/^producer group \(_INNER_TRACE_PRODUCER-SceneGroup-CONSUME/d
# message ids, addresses
s/[0-9A-F]{56}|[0-9A-F]{32}/ID/g
s/127\.0\.0\.1:[0-9]+/ADDR/g
# times
s/20[0-9]{2}-[0-9]{2}-[0-9]{2} [0-9:,]+/TIME/g
s/\b1[0-9]{12}\b/MS/g
s/\b20[0-9]{12}\b/TIME/g
s/[0-9]+ms\b/MS/g
s/(spentTimeMills|rt|wallet)=[0-9]+/\1=MS/g
# offsets in the log
s/(physicOffset|commitLogOffset)=[0-9]+/\1=PLACE/g
s/(CommitLog Offset: +)[0-9]+/\1PLACE/
s/(@ID)@[0-9]+/\1@PLACE/
# sizes, as records have more properties in 5.x
s/(storeSize|physicSize)=[0-9]+/\1=SIZE/g
# the queue that a producer chooses
s/^(broker-a +)[0-9]+( +SEND_OK)/\1N\2/
# rates, and response times
s/(TPS: ?)[0-9.]+/\1RATE/
s/^(DefaultCluster +broker-a +|Avg RT: +)[0-9.]+/\1RATE/
s/^(broker-a +[0-9]+ +true +)[0-9]+/\1MS/
# objects of the client
s/@[0-9a-f]{5,8}\b/@OBJECT/g
s/Lambda.*/LAMBDA/
s/[[:space:]]+/ /g
s#/(rocketmq|raftmq)/#/BROKER/#g
# errors of a command that never ends by itself, when it is stopped
/sleep interrupted|CLusterSendMsgRTCommand command failed/d
