# Publishes a tag v<version> on main as the signed two-platform image <qdrant>-<version>, with provenance and an SBOM,
# attaches the CDK packages to a GitHub release, and opens a pull request with the image's digest in the infrastructure
# repository. docs/development/image.md describes the setup.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions: {}

concurrency:
  group: release
  cancel-in-progress: false

env:
  REPOSITORY: ${{ vars.ECR_REPOSITORY }}

jobs:
  # Checks the release preconditions and the AWS credentials first, to fail before an hour of building.
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      id-token: write
    outputs:
      version: ${{ steps.names.outputs.version }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # main's history
      - name: Check that the tag is on main, matches the version and the changelog, and all images are pinned
        id: names
        run: |
          refuse() { echo "::error::$*"; exit 1; }
          git merge-base --is-ancestor "$GITHUB_SHA" origin/main ||
            refuse "$GITHUB_REF_NAME is not on main: merge the commit first, then tag it on main"
          ours="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)"
          [ "v$ours" = "$GITHUB_REF_NAME" ] || refuse "the tag $GITHUB_REF_NAME does not match version $ours in Cargo.toml"
          grep --quiet --extended-regexp "^## ${ours//./\\.}([ ,]|$)" CHANGELOG.md ||
            refuse "CHANGELOG.md has no section '## $ours': add it, then tag that commit"
          rustup update stable
          cargo ci pin check --release || refuse "the Dockerfile's images are not pinned: run cargo ci pin resolve"
          qdrant="$(sed -n 's/^tag = "v\(.*\)"$/\1/p' qdrant-src/pin.toml)"
          echo "version=$qdrant-$ours" >>"$GITHUB_OUTPUT"
      - uses: aws-actions/configure-aws-credentials@e6de054238d6b7531b4efff3b6587d9aade6a06c # v6.2.3
        with:
          role-to-assume: ${{ vars.AWS_ROLE }}
          aws-region: ${{ vars.AWS_REGION }}
      - name: Check that tags are immutable and this version is not published yet
        env:
          VERSION: ${{ steps.names.outputs.version }}
        run: |
          mutability="$(aws ecr describe-repositories --repository-names "${REPOSITORY#*/}" \
            --query 'repositories[0].imageTagMutability' --output text)"
          case "$mutability" in
            IMMUTABLE*) ;;
            *) echo "::error::tags of $REPOSITORY are $mutability: a release must not be replaceable"; exit 1 ;;
          esac
          existing="$(aws ecr list-images --repository-name "${REPOSITORY#*/}" --query "imageIds[?imageTag=='$VERSION']" --output text)"
          [ -z "$existing" ] || { echo "::error::$VERSION is already published: release a new version"; exit 1; }

  checks:
    needs: gate
    permissions:
      contents: read
      packages: write
    uses: ./.github/workflows/ci.yml # zizmor: ignore[self-repository] this form is known to every version of the runner

  # Builds and starts each platform on a native runner.
  build:
    needs: [gate, checks]
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    environment: release
    permissions:
      contents: read
      packages: read
      id-token: write
    outputs:
      amd64: ${{ steps.push.outputs.amd64 }}
      arm64: ${{ steps.push.outputs.arm64 }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: aws-actions/configure-aws-credentials@e6de054238d6b7531b4efff3b6587d9aade6a06c # v6.2.3
        with:
          role-to-assume: ${{ vars.AWS_ROLE }}
          aws-region: ${{ vars.AWS_REGION }}
      # Push by digest without a tag, so that the image cannot be pulled by name yet. All timestamps are the commit's.
      - name: Build and push
        id: push
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
          QDRANT: ${{ needs.checks.outputs.qdrant }}
          VERSION: ${{ needs.gate.outputs.version }}
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          aws ecr get-login-password | docker login --username AWS --password-stdin "${REPOSITORY%%/*}"
          docker buildx create --use
          SOURCE_DATE_EPOCH="$(git show --no-patch --format=%ct)"
          export SOURCE_DATE_EPOCH
          docker buildx build \
            --build-context "qdrant-from-source=docker-image://$QDRANT-$ARCHITECTURE" \
            --build-arg "VERSION=$VERSION" --build-arg "REVISION=$GITHUB_SHA" \
            --build-arg "SOURCE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --build-arg "CREATED=$(date --utc --date "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)" \
            --build-arg "APT_SNAPSHOT=$(date --utc --date "@$SOURCE_DATE_EPOCH" +%Y%m%dT%H%M%SZ)" \
            --provenance mode=max --sbom true --metadata-file pushed.json \
            --output "type=image,name=$REPOSITORY,push=true,push-by-digest=true,name-canonical=true,rewrite-timestamp=true" .
          echo "$ARCHITECTURE=$(jq --raw-output '."containerimage.digest"' pushed.json)" >>"$GITHUB_OUTPUT"
      - name: Start the pushed digest
        run: |
          image="$REPOSITORY@$(jq --raw-output '."containerimage.digest"' pushed.json)"
          docker pull "$image"
          ci/image.sh --image "$image"

  # Runs build tools from PyPI and npm, so it can write nothing.
  cdk-packages:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build the Python package
        run: python3 -m pip wheel --no-deps --wheel-dir "$RUNNER_TEMP/packages" deploy/cdk/python
      - name: Build the TypeScript package
        working-directory: deploy/cdk/typescript
        run: |
          npm install --ignore-scripts
          npm pack --pack-destination "$RUNNER_TEMP/packages"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: cdk-packages
          path: ${{ runner.temp }}/packages
          if-no-files-found: error

  # Combines both platforms into one signed image index. Safe to rerun after a partial failure.
  publish:
    needs: [gate, build, cdk-packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      id-token: write
    outputs:
      digest: ${{ steps.publish.outputs.digest }}
    steps:
      - uses: aws-actions/configure-aws-credentials@e6de054238d6b7531b4efff3b6587d9aade6a06c # v6.2.3
        with:
          role-to-assume: ${{ vars.AWS_ROLE }}
          aws-region: ${{ vars.AWS_REGION }}
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
      - name: Tag and sign the image
        id: publish
        env:
          VERSION: ${{ needs.gate.outputs.version }}
          AMD64: ${{ needs.build.outputs.amd64 }}
          ARM64: ${{ needs.build.outputs.arm64 }}
        run: |
          aws ecr get-login-password | docker login --username AWS --password-stdin "${REPOSITORY%%/*}"
          digest() { docker buildx imagetools inspect --format '{{json .Manifest.Digest}}' "$REPOSITORY:$VERSION"; }
          digest || docker buildx imagetools create --tag "$REPOSITORY:$VERSION" "$REPOSITORY@$AMD64" "$REPOSITORY@$ARM64"
          digest="$(digest)"
          digest="${digest//\"/}"
          cosign sign --yes --recursive "$REPOSITORY@$digest"
          echo "digest=$digest" >>"$GITHUB_OUTPUT"
          echo "$REPOSITORY@$digest" >>"$GITHUB_STEP_SUMMARY"

  github-release:
    needs: [gate, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: cdk-packages
          path: packages
      - name: Create the release with the CDK packages
        env:
          GH_TOKEN: ${{ github.token }}
          VERSION: ${{ needs.gate.outputs.version }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" packages/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "$GITHUB_REF_NAME" --notes "The CDK packages for the image \`$VERSION\`. See the [changelog]($changelog)."

  # The infrastructure repository refers to the image by digest only. The pull request is merged manually.
  hand-over:
    needs: [gate, publish]
    if: vars.INFRASTRUCTURE_REPOSITORY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions: {}
    steps:
      - name: Open a pull request in the infrastructure repository
        env:
          # Needs write access to the contents and pull requests of that repository only.
          GH_TOKEN: ${{ secrets.INFRASTRUCTURE_TOKEN }}
          INFRASTRUCTURE: ${{ vars.INFRASTRUCTURE_REPOSITORY }}
          FILE: ${{ vars.INFRASTRUCTURE_DIGEST_FILE }}
          VERSION: ${{ needs.gate.outputs.version }}
          DIGEST: ${{ needs.publish.outputs.digest }}
        run: |
          gh auth setup-git
          gh repo clone "$INFRASTRUCTURE" infrastructure -- --depth 1
          cd infrastructure
          branch="qdrant-ecs-$VERSION"
          git switch --create "$branch"
          mkdir -p "$(dirname "$FILE")"
          echo "$REPOSITORY@$DIGEST" >"$FILE"
          git add -- "$FILE"
          git -c user.name=release -c user.email=release@users.noreply.github.com \
            commit --message "qdrant-ecs $VERSION" --message "$REPOSITORY@$DIGEST"
          git push origin "$branch"
          gh pr create --title "qdrant-ecs $VERSION" --head "$branch" --body "The image \`$REPOSITORY@$DIGEST\`.

          Verify: \`cosign verify --certificate-oidc-issuer https://token.actions.githubusercontent.com --certificate-identity $GITHUB_SERVER_URL/$GITHUB_WORKFLOW_REF $REPOSITORY@$DIGEST\`"
