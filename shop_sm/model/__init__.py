"""The shop's stored records, keys, money and pricing."""
