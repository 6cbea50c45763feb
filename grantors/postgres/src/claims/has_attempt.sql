-- Returns a row if the queue $1 has an item with the key $2 that counts at least $3 attempts.
SELECT i.attempts FROM {schema}.item i WHERE i.key = ANY (ARRAY[$2]) AND i.space = $1 AND i.attempts >= $3 ORDER BY i.key
