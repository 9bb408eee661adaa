-- The shop's PlaceOrder as one stored function, with the shop's two indexes of orders.
-- The shop also keeps each day's totals and numbers its orders without gaps. That is left out here, because all orders
-- would wait for one row. There are no foreign keys either.
-- An order's lines are rows of order_lines, or with as_arrays, arrays in the order's own row, which is faster.

CREATE TABLE products (
    sku text PRIMARY KEY, name text NOT NULL, price_minor bigint NOT NULL, currency text NOT NULL,
    is_withdrawn bool NOT NULL, on_hand bigint NOT NULL, reserved bigint NOT NULL
) WITH (fillfactor = 50);
CREATE TABLE customers (id text PRIMARY KEY, name text NOT NULL);
CREATE TABLE orders (
    id text PRIMARY KEY, number bigserial, customer text NOT NULL, currency text NOT NULL, total_minor bigint NOT NULL,
    is_paid bool NOT NULL DEFAULT false, placed timestamptz NOT NULL DEFAULT now(),
    due timestamptz NOT NULL DEFAULT now() + interval '1 day',
    line_skus text[], line_quantities int[], line_prices bigint[]
);
CREATE INDEX orders_by_customer ON orders (customer, number);
CREATE INDEX unpaid_orders ON orders (due) WHERE NOT is_paid;
CREATE TABLE order_lines (
    order_id text, sku text, quantity int NOT NULL, price_minor bigint NOT NULL, PRIMARY KEY (order_id, sku)
);

CREATE FUNCTION place_order(new_id text, customer_id text, skus text[], quantities int[], as_arrays bool) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    total bigint;
    price bigint;
    prices bigint[];
    order_currency text;
BEGIN
    SELECT total_minor INTO total FROM orders WHERE id = new_id;
    IF FOUND THEN
        RETURN total;  -- A repeat returns the first result.
    END IF;
    IF NOT EXISTS (SELECT FROM customers WHERE id = customer_id) THEN
        RAISE 'there is no customer %', customer_id;
    END IF;
    total := 0;
    FOR line IN 1 .. cardinality(skus) LOOP
        UPDATE products SET on_hand = on_hand - quantities[line], reserved = reserved + quantities[line]
        WHERE sku = skus[line] AND on_hand >= quantities[line] AND NOT is_withdrawn
            AND (order_currency IS NULL OR currency = order_currency)
        RETURNING price_minor, currency INTO STRICT price, order_currency;
        prices[line] := price;
        total := total + price * quantities[line];
    END LOOP;
    IF as_arrays THEN
        INSERT INTO orders (id, customer, currency, total_minor, line_skus, line_quantities, line_prices)
        VALUES (new_id, customer_id, order_currency, total, skus, quantities, prices);
        RETURN total;
    END IF;
    INSERT INTO orders (id, customer, currency, total_minor) VALUES (new_id, customer_id, order_currency, total);
    INSERT INTO order_lines SELECT new_id, unnest(skus), unnest(quantities), unnest(prices);
    RETURN total;
END $$;
