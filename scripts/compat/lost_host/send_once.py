"""Sends one message to exactly this HOST:PORT and TOPIC. It is a program, so it can run on any host."""

import sys

from lib import remoting

ANSWER_SECONDS = 5

if __name__ == "__main__":
    address, topic = sys.argv[1:]
    answer = remoting.call_once(address, remoting.send(topic, 0, b"text"), ANSWER_SECONDS)
    remoting.check_answer(answer)
    print(answer.fields["msgId"])
