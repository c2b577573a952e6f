CREATE TABLE orders (id BIGINT PRIMARY KEY, fence BIGINT NOT NULL, paid BOOLEAN NOT NULL DEFAULT false);
-- In your own schema, also make `order_id` unique. Here the lock and its fence work alone, so that a test can see them fail.
CREATE TABLE charges (order_id BIGINT NOT NULL, request TEXT NOT NULL);
