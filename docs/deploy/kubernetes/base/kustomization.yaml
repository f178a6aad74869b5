# Three nodes without TLS, for any namespace. docs/operate/kubernetes.md has the instructions.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [statefulset.yaml, services.yaml, policies.yaml]
images:
  - name: raftcoord
    newName: raftcoord # your build of docs/deploy/Dockerfile
    newTag: latest
secretGenerator:
  - name: raftcoord
    files: [secret]
    # Members with different secrets cannot connect, so a change must not start a rolling update.
    options: {disableNameSuffixHash: true, immutable: true}
