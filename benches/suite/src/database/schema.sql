-- For SQLite and PostgreSQL. SERIAL_KEY stands for each one's generated primary key.
CREATE TABLE IF NOT EXISTS machine (
    id SERIAL_KEY,
    name TEXT NOT NULL,
    processor TEXT NOT NULL,
    cores BIGINT NOT NULL,
    memory_gib BIGINT NOT NULL,
    UNIQUE (name, processor, cores, memory_gib)
);
CREATE TABLE IF NOT EXISTS run (
    id SERIAL_KEY,
    machine BIGINT NOT NULL REFERENCES machine,
    started_ms BIGINT NOT NULL,
    commit_id TEXT NOT NULL,
    profile TEXT NOT NULL,
    state TEXT NOT NULL DEFAULT 'running',
    saved_ms BIGINT NOT NULL DEFAULT 0,
    -- These two hold JSON.
    progress TEXT NOT NULL DEFAULT 'null',
    notes TEXT NOT NULL DEFAULT '[]',
    UNIQUE (started_ms, machine)
);
CREATE TABLE IF NOT EXISTS target (
    run BIGINT NOT NULL REFERENCES run,
    number BIGINT NOT NULL,
    name TEXT NOT NULL,
    PRIMARY KEY (run, number)
);
-- One figure on one target.
CREATE TABLE IF NOT EXISTS benchmark (
    id SERIAL_KEY,
    run BIGINT NOT NULL,
    target BIGINT NOT NULL,
    name TEXT NOT NULL,
    unit TEXT NOT NULL,
    better TEXT NOT NULL,
    stable BIGINT NOT NULL,
    FOREIGN KEY (run, target) REFERENCES target,
    UNIQUE (run, target, name)
);
CREATE TABLE IF NOT EXISTS round (
    benchmark BIGINT NOT NULL REFERENCES benchmark,
    number BIGINT NOT NULL,
    value DOUBLE PRECISION NOT NULL,
    seconds DOUBLE PRECISION NOT NULL,
    cpu_seconds DOUBLE PRECISION NOT NULL,
    memory_bytes BIGINT NOT NULL,
    PRIMARY KEY (benchmark, number)
)
