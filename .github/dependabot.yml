version: 2
updates:
  - package-ecosystem: docker
    directory: /
    schedule: {interval: weekly}
    cooldown: {default-days: 7}
    ignore:
      # The source pin and the patches must change with this image, so upstream.yml updates it instead.
      - dependency-name: qdrant/qdrant
        update-types: ["version-update:semver-major", "version-update:semver-minor", "version-update:semver-patch"]
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: weekly}
    cooldown: {default-days: 7}
