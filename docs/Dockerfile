# The command `tenure`: docker build -f docs/Dockerfile -t tenure .
# Trixie is Debian 13, as in the image below.
FROM rust:1.100-trixie AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends protobuf-compiler libprotobuf-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /tenure
COPY . .
RUN cargo install --locked --features cli --path . --root /usr/local

# Without a shell and a package manager. Contains the C library and the certificates of public authorities.
FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build /usr/local/bin/tenure /usr/local/bin/tenure
ENTRYPOINT ["tenure"]
