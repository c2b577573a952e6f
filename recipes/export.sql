CREATE TABLE invoices (customer BIGINT NOT NULL, id BIGINT NOT NULL, text TEXT NOT NULL, PRIMARY KEY (customer, id));
