-- Times are seconds since 1970, unless they end in _ms.

-- The time precedes the source, so each second appends to one place, however many servers report.
CREATE TABLE IF NOT EXISTS sample (
    step INTEGER NOT NULL,
    time INTEGER NOT NULL,
    source TEXT NOT NULL,
    usage BLOB NOT NULL,
    PRIMARY KEY (step, time, source)
) WITHOUT ROWID;

CREATE TABLE IF NOT EXISTS event (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    time_ms INTEGER NOT NULL,
    role TEXT NOT NULL,
    json TEXT NOT NULL
);
CREATE INDEX IF NOT EXISTS event_by_time ON event (time_ms);
CREATE INDEX IF NOT EXISTS event_by_role ON event (role, id);

CREATE TABLE IF NOT EXISTS trace (
    id TEXT NOT NULL,
    source TEXT NOT NULL,
    role TEXT NOT NULL,
    operation TEXT NOT NULL,
    -- When it was last reported.
    time INTEGER NOT NULL,
    duration_ns INTEGER NOT NULL,
    json TEXT NOT NULL,
    UNIQUE (id, source, operation)
);
CREATE INDEX IF NOT EXISTS trace_by_time ON trace (time);

CREATE TABLE IF NOT EXISTS space (
    hour INTEGER PRIMARY KEY,
    json TEXT NOT NULL
);
