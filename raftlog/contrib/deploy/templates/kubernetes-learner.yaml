{% comment %}The pod of a temporary learner. It ends in the container's `args`, to which the including template adds a program.
{% endcomment %}
      volumes:
        - name: data
          emptyDir:
            sizeLimit: {{ volume_size }}
        - {name: tmp, emptyDir: {}}
{% if media_root %}
        - {name: media, persistentVolumeClaim: {claimName: {{ name }}-media}}
{% endif %}
{% include "kubernetes-pod.yaml" with is_temporary=True %}
          args:
            - raft
            - run
            - --temporary
            - --
