"""Extracts the commands that Quorlite's messages recommend, so that the test can run them."""

import re

# A command is in backticks, follows a colon or "run", or is on a line of its own.
COMMAND = re.compile(
    r"`(?:sudo )?(quorlited? [^`]+)`"
    r"|(?:: +|\brun |^ *)(?:sudo )?(quorlited? [a-z-].*?)(?=[;,.] | \(|  |\.?$)",
    re.MULTILINE,
)
# A word that the reader has to replace, such as URL.
BLANK = re.compile(r"[ =][A-Z_]{2,}\b")
# These commands silence an alarm without fixing its cause, so they would hide failures.
GIVING_UP = ("backups remove", "--accept", "prune")
TIMELINE = re.compile(r"[0-9a-f]{32}-[0-9a-f]{8}")
IN_THE_WAY = re.compile(r"(/mnt/\S+) is not known as .*: move it away")


def commands(message: str) -> list[str]:
    message = message.replace("KEY_FILE", "backup.key")
    found = dict.fromkeys(quoted or plain for quoted, plain in COMMAND.findall(message))
    return [
        command
        for command in found
        if not BLANK.search(command) and not any(words in command for words in GIVING_UP)
    ]


def choices(command: str, refusal: str) -> list[str]:
    """Returns a command for each state that a refusal offers, printed in full or by name."""
    printed = [choice for choice in commands(refusal) if "--timeline" in choice]
    names = dict.fromkeys(TIMELINE.findall(refusal) if "--timeline" in refusal else [])
    entries = re.findall(r"(?:--timeline=\S+ )?--before[ =]\d+", refusal)
    by_entry = [re.sub(r"--at \S+", entry, command) for entry in entries]
    return printed or by_entry or [f"{command} --timeline {name}" for name in names]


def harmless(command: str) -> str:
    """Turns a command that would replace the live rows into a dry run, to preserve those rows."""
    replaces = " restore " in command and not re.search(" -o | --dry-run", command)
    return f"{command} --dry-run" if replaces else command


def handiwork(message: str) -> list[str]:
    """Returns the commands for what a message advises in words."""
    return [f"mv {file} /owner" for file in IN_THE_WAY.findall(message)]
