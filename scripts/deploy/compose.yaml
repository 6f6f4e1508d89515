# The relay behind Caddy, which gets its certificate by itself. In the unpacked release archive:
#
#   echo DOMAIN=relay.example > .env
#   docker compose up -d

services:
  relay:
    build:
      context: .
      dockerfile: Containerfile
    image: zeolite
    restart: unless-stopped
    # `zeolite-relay config --example` explains all settings. Each has a variable.
    environment:
      # For the file of `docker compose run --rm relay init`, write CONFIG=/data/relay.toml into .env.
      ZEOLITE_CONFIG: ${CONFIG:-}
      ZEOLITE_RELAY_URLS: wss://${DOMAIN:?write DOMAIN=relay.example into .env}
      # The subnet below.
      ZEOLITE_CLIENTS_TRUSTED_PROXIES: 172.30.74.0/24
      # For each address of a client.
      ZEOLITE_CLIENTS_CONNECTIONS_MAX: "100"
      ZEOLITE_CLIENTS_EVENTS_PER_S: "20"
      ZEOLITE_CLIENTS_QUERIES_PER_S: "200"
      ZEOLITE_CLIENTS_BYTES_PER_S: "1000000"
      ZEOLITE_CLIENTS_SENT_BYTES_PER_S: "5000000"
    volumes:
      - events:/data
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]

  caddy:
    image: caddy:2
    restart: unless-stopped
    command: caddy reverse-proxy --from ${DOMAIN} --to relay:7447
    ports: ["80:80", "443:443"]
    volumes:
      - certificates:/data

networks:
  default:
    ipam:
      config:
        - subnet: 172.30.74.0/24

volumes:
  events:
  certificates:
