# The only value without a default.
auth:
  client: {secureTransport: true}
