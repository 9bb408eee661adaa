"""The write-ahead journal that makes log writes durable before they reach LMDB."""
