"""Safe deploys: change versions, and reveal only verified results while nodes run different code (sans-IO)."""
