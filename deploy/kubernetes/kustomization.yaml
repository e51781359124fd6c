# To take the image from a registry, change newName, and run: kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- cnm.yaml
images:
- name: localhost/cnm
  newName: localhost/cnm
