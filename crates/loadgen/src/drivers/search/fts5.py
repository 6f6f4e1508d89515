"""Searches the notes of a corpus with SQLite FTS5, in memory. Arguments: the corpus, then the queries."""

import json
import sqlite3
import sys
import time

corpus, *queries = sys.argv[1:]
db = sqlite3.connect(":memory:")
db.execute("CREATE VIRTUAL TABLE notes USING fts5(text, content='')")
with open(corpus, "rb") as lines:
    texts = ((event["content"],) for event in map(json.loads, lines) if event["kind"] == 1)
    notes = db.executemany("INSERT INTO notes(text) VALUES (?)", texts).rowcount
db.execute("INSERT INTO notes(notes) VALUES ('optimize')")
db.commit()

times, events = [], []
for query in queries * 20:
    start = time.perf_counter()
    rows = db.execute("SELECT rowid FROM notes(?) ORDER BY rank LIMIT 50", (query,)).fetchall()
    times.append(time.perf_counter() - start)
    events.append(len(rows))

pages, free, size = (db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "freelist_count", "page_size"))
figures = {"events": min(events), "bytes_per_note": (pages - free) * size / notes}
print(json.dumps({"version": sqlite3.sqlite_version, "figures": figures, "times_s": times}))
