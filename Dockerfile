# Runs the packaging code in a container, so that a workstation needs only Docker, Podman or Buildah.
#
#   docker build -t holdfast .                         the image, for one architecture
#   docker build --target archive -o images .          what `make image` writes
#   docker build --target packages -o packages .       what `make packages` writes

# Any Debian with Node.js and npm. None of its files end up in the results.
ARG BASE=docker.io/library/node:24-trixie-slim

FROM ${BASE} AS build
WORKDIR /src
COPY package.json package-lock.json ./
COPY packaging/*.sh packaging/
RUN packaging/setup.sh packaging
ENV PATH=/src/node_modules/.bin:/usr/local/bin:/usr/sbin:/usr/bin
COPY . .
RUN node packaging/build.ts

FROM build AS build-packages
RUN node packaging/packages/main.ts

FROM scratch AS packages
COPY --from=build-packages /src/packages/ /

FROM build AS build-archive
RUN node packaging/image/main.ts

FROM scratch AS archive
COPY --from=build-archive /src/images/ /

FROM build AS build-image
RUN node packaging/image/unpack.ts /image

FROM scratch AS image
COPY --from=build-image /image/ /
# A Dockerfile cannot compute these. A test compares them with packaging/image/build.ts.
ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin
ENTRYPOINT ["holdfast"]
