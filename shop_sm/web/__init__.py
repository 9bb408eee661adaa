"""The shop's web front end: HTML pages and an HTTP API, served by any number of processes.

Web processes are stateless. All data comes from the replicated log or from the request's signed cookie or token, so any
process can handle any request, and killing one loses nothing.

Code that runs on a replica must not import this package.
"""
