# Create secrets.yaml from secrets.example.yaml, then run: kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: shampoo
resources:
  - namespace.yaml
  - secrets.yaml
  - redis.yaml
  - serve.yaml
  - worker.yaml
  - pump.yaml
  - network.yaml
images:
  - name: shampoo_queue
    newName: registry.example.org/shampoo_queue
    newTag: 5.1.0
