# The base with TLS from cert-manager. docs/operate/kubernetes.md has the instructions.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: raftcoord
resources: [../base, certificates.yaml]
patches:
  - path: statefulset.yaml
# Write the namespace into the certificate's names.
replacements:
  - source: {kind: StatefulSet, fieldPath: metadata.namespace}
    targets:
      - select: {kind: Certificate, name: raftcoord-tls}
        fieldPaths: [spec.dnsNames.0, spec.dnsNames.1, spec.dnsNames.2]
        options: {delimiter: ., index: 1}
      - select: {kind: Certificate, name: raftcoord-tls}
        fieldPaths: [spec.dnsNames.3, spec.dnsNames.4]
        options: {delimiter: ., index: 2}
